"""Kubernetes manifests as apps, jobs, volumes, secrets, config files and network policies.

manifests.py     whole manifests
pod.py           the containers and volumes of a pod
policies.py      NetworkPolicies
ingress.py       Ingresses
annotations.py   which annotations of their controllers may be left out
external_auth.py the annotations by which ingress-nginx asks a login server
earlier.py       apps of earlier manifests, which keep what Services and others gave them
contents.py      the keys of ConfigMaps and Secrets
objects.py       the fields of Kubernetes objects that are honoured
other_fields.py  notes on the other ones
storage.py       PersistentVolumes, their claims, and NFS shares
storage_classes.py  storage classes, which give claims copies on other nodes
quantities.py    ``100m`` and ``128Mi``
stored_contents.py  manifests that read ConfigMaps and Secrets which other users have written
"""
