"""Leader-side control of replicated volumes (see `consensus.model.volume_group`).

Volumes that are mounted together form a group. One node, the writer, has the live data, and mirrors on other nodes
replicate it. The first five modules are pure.

host_eligibility.py         which nodes may hold a copy of a group, and which could run its apps
group_planning.py           forms the groups, chooses their mirrors, and decides whether they need fencing
handovers.py                plans moves for drains and into the storage pool, and cancels moves that cannot finish
writer_leases.py            tracks the writer leases granted in one Raft term
failover.py                 decides when a lost writer is replaced, and by which mirror
durable_response_alerts.py  alerts when an app's responses should wait for replication, but no mirror is in sync
controller.py               runs the modules above while this node is the leader, and grants leases
automatic_mirrors.py        adds a volume's first mirror once the cluster is large enough
"""
