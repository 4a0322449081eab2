"""The daemon of a node.

process.py            the process: settings, log, engine and identity, then the daemon
assembly.py           builds the core (core.py), which all parts depend on, and the membership
parts.py              builds the groups of parts and connects them. The groups:
                      cluster_parts.py, key_parts.py, host_parts.py, network_parts.py, container_parts.py,
                      certificate_parts.py, image_parts.py, pipeline_parts.py, proxy_parts.py, export_parts.py,
                      address_parts.py, cloud_parts.py, installation_parts.py, recovery_parts.py
api_deps.py           the API's dependencies on them; node_metrics.py: their metrics
repository_inspection.py  reads the branches and the files of a repository for the API
stack_deploys.py      deploys stacks from git, in a child process
daemon.py             starts and stops the parts in order
failure_reporter.py   alerts about parts that fail
problem_reporter.py   alerts about expected failures that last
crashes.py            records the daemon's crashes, and alerts on a crash loop
sole_member.py        renews the expired certificate of a cluster's only node
memory_watch.py       alerts about out-of-memory kills
target_watch.py       alerts about backup targets that another cluster writes to
volume_watch.py       alerts about volumes that are full
fence_parts.py        the fences around replicas whose volumes fail over automatically
mirror_watch.py       alerts about lagging volume copies
engine.py             which engine runs this node's tasks; engine_memory.py: remembers it on disk
facts.py              engine, sizes and addresses of this node; fact_keeper.py: reports their changes
data_values.py        the values of secrets and configs for the node's containers; secret_reader.py: for other uses
container_network.py  starts and removes this node's part of the overlay
predecessors.py       ends the proxy and the addresses of an earlier node of this machine
heap.py               the settings of malloc and of the garbage collector
address_change.py     detects that the machine has a new address; restart.py: restarts the daemon in its process
signals.py            SIGTERM, SIGINT and SIGHUP
lockfile.py           one daemon for each data-dir; data_dir.py: makes one fit for a new node
"""
