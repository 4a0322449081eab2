"""Translates Kubernetes manifests into apps, jobs, volumes, secrets, config files and network policies.

manifests.py                  translates a whole set of manifests
pod.py                        a pod's containers and volumes
network_policies.py           NetworkPolicies
ingress.py                    Ingresses
ingress_annotations.py        decides which Ingress controller annotations can be ignored
external_auth.py              the external authentication annotations of ingress-nginx
previous_manifests.py         preserves what previously applied Services and other objects added to an app
configmap_and_secret_keys.py  the keys of ConfigMaps and Secrets
objects.py                    structs for the supported fields of Kubernetes objects
unsupported_fields.py         warnings and refusals for unsupported fields
secret_fields.py              substitutes secret variables into the fields that cannot hold references
storage.py                    PersistentVolumes, their claims, and NFS shares
storage_classes.py            storage classes, which replicate claims to other nodes
quantities.py                 parses quantities such as ``100m`` and ``128Mi``
stored_data_guard.py          manifests that read ConfigMaps and Secrets written by other users
"""
