"""The API server, and the implementations of the API's dependencies on other components of the node.

server.py             listens for API connections, with or without TLS
tls.py                reloads the server's certificates at run time; certificate.py: issues the node's own certificate
maintenance.py        leadership transfer and backups of the cluster state
placement_dry_run.py  dry runs that show where a deploy would place its replicas
installer.py          serves the install script and the Hivemind archive to new machines
image_comparer.py     checks whether two digests resolve to the same image for an architecture
image_inspector.py    reads the volumes and ports that an image declares
image_resolver.py     resolves an image name to its current digest
"""
