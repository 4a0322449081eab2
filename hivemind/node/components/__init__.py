"""Construction of the daemon's components, the long-running tasks that the supervisor restarts after an error.

addresses.py      manages floating IP addresses on LANs
api_deps.py       builds the API's dependencies from the node's components
backups.py        backs up and restores this node's volumes and host paths
certificates.py   obtains, renews and serves TLS certificates for domains
cloud.py          creates machines and moves floating IP addresses at cloud providers
cluster.py        cluster membership: the cluster view, state consistency checks, join and leave
containers.py     runs this node's containers, and keeps their logs and usage metrics
controllers.py    the leader's controllers: the orchestrator, volume groups, image updates and reboots
exports.py        exports metrics, traces, logs and alerts to external systems
fences.py         fences containers whose volumes fail over automatically
host.py           monitors this machine, and reports its capacity, host paths and conditions
images.py         images: pulls, builds, scans, the cluster's registry, and cleanup
installation.py   serves Hivemind to other machines, and upgrades this node from another node
keys.py           holds the cluster's keys, decrypts secrets with them, and rotates them
local_volumes.py  the storage pool, and the volumes that this node's containers mount
metrics.py        registers the metrics of all of a node's components
network.py        container networking: published ports, firewall rules, DNS and the overlay
pipelines.py      runs build-and-deploy pipelines
proxy.py          the reverse proxy, which serves the domains of apps and of the API
recovery.py       disaster recovery: backs up the cluster state, and finishes a cluster restore
stack_drivers.py  the leader's drivers of stack deploys, backups and restores
storage.py        moves and replicates the data in volumes, and supervises managed databases
wiring.py         the composition root: builds all of a node's component groups and connects them
"""
