"""The node daemon: builds, connects, starts and stops all components that run on one machine.

process.py            entry point: loads settings, logging, engine and identity, then runs the daemon
assembly.py           builds the membership and the core (core.py), which all components depend on
parts.py              builds the component groups and connects them. The groups are:
                      cluster_parts.py, key_parts.py, host_parts.py, network_parts.py, container_parts.py,
                      certificate_parts.py, image_parts.py, pipeline_parts.py, proxy_parts.py, export_parts.py,
                      address_parts.py, cloud_parts.py, installation_parts.py, recovery_parts.py
api_deps.py           passes the components to the API; node_metrics.py: exposes their metrics
repository_inspection.py  reads a Git repository's branches and files for the API
stack_deploys.py      deploys stacks from Git, in a child process
daemon.py             starts and stops the components in order
failure_reporter.py   alerts on components that fail unexpectedly
problem_reporter.py   alerts on expected failures that persist
crashes.py            records daemon crashes, and alerts on a crash loop
sole_member.py        renews the expired certificate of a single-node cluster
memory_watch.py       alerts on out-of-memory kills
target_watch.py       alerts on backup targets that another cluster writes to
volume_watch.py       alerts on full volumes
fence_parts.py        fences containers whose volumes fail over automatically
mirror_watch.py       alerts on lagging volume mirrors
engine.py             selects this node's container engine; engine_memory.py: stores the choice on disk
facts.py              this node's engine, capacity and addresses; fact_keeper.py: reports changes to them
data_values.py        secret and config values for the node's containers; secret_reader.py: for other uses
container_network.py  sets up and removes the overlay network on this node
predecessors.py       removes the proxy and addresses left by an earlier node on this machine
heap.py               tunes malloc and the garbage collector
address_change.py     detects a new IP address; restart.py: restarts the daemon within its process
signals.py            handles SIGTERM, SIGINT and SIGHUP
lockfile.py           allows one daemon per data directory; data_dir.py: prepares a directory for a new node
"""
