"""Construction of the daemon's components, the long-running tasks that the supervisor restarts after an error.

addresses.py     the daemon components that manage floating IP addresses on LANs
api_deps.py      builds the API's dependencies from the node's components
certificates.py  the daemon components that obtain, renew and serve TLS certificates for domains
cloud.py         the daemon components that create machines and move floating IP addresses at cloud providers
cluster.py       the daemon components for cluster membership: the cluster view, state consistency checks, join and
                 leave
containers.py    the daemon components that run this node's containers and manage their volumes, logs and usage metrics
exports.py       the daemon components that export metrics, traces, logs and alerts to external systems
fences.py        builds the component that fences containers whose volumes fail over automatically
host.py          the daemon components that monitor this machine and report its capacity, host paths and conditions
images.py        the daemon components for images: pulls, builds, scans, the cluster's registry, and image cleanup
installation.py  the daemon components that serve Hivemind to other machines, and upgrade this node from another node
keys.py          the daemon components that hold the cluster's keys, decrypt secrets with them, and rotate them
network.py       the daemon components for container networking: published ports, firewall rules, DNS and the overlay
pipelines.py     the daemon components that run build-and-deploy pipelines
proxy.py         the daemon components for the reverse proxy, which serves the domains of apps and of the API
recovery.py      the daemon components for disaster recovery: they back up the cluster state and finish a cluster
                 restore
wiring.py        the composition root: builds all of a node's component groups and connects them
"""
