"""The API server, and its dependencies on other parts of the node.

server.py          listens, with or without TLS
tls.py             its certificates, which change while the daemon runs; certificate.py: makes the node's own
upkeep.py          leadership transfer and state backups
planning.py        where a deploy would place its replicas
installer.py       the install script and the program for new machines
image_comparer.py  whether two digests mean the same image for an architecture
image_inspector.py the volumes and ports that an image declares
image_resolver.py  resolves an image name to its current digest
"""
