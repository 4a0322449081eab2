"""Kubernetes manifests as apps, jobs, volumes, secrets, config files and network policies.

manifests.py     whole manifests
pod.py           the containers and volumes of a pod
policies.py      NetworkPolicies
ingress.py       Ingresses
annotations.py   which controller annotations may be ignored
external_auth.py the external authentication annotations of ingress-nginx
earlier.py       apps of earlier manifests, which keep what Services and others gave them
contents.py      the keys of ConfigMaps and Secrets
objects.py       the supported fields of Kubernetes objects
other_fields.py  notes on unsupported fields
secret_fields.py fills secret variables into the fields that cannot hide them
storage.py       PersistentVolumes, their claims, and NFS shares
storage_classes.py  storage classes, which replicate claims to other nodes
quantities.py    ``100m`` and ``128Mi``
stored_contents.py  manifests that read ConfigMaps and Secrets which other users have written
"""
