"""The leader's decisions about replicated volumes (`consensus.model.volume_group`). The first five are pure.

hosts.py      which nodes may have a copy of a group, and which could run its apps
groups.py     forms the groups, chooses their mirrors, and says whether they need a fence
handovers.py  starts the moves for drains and into the pool, and aborts those that cannot finish
leases.py     the leases that one term has granted
failover.py   when a lost writer is replaced, and by which copy
durable_alerts.py  the alerts about durable responses that no mirror confirms
keeper.py     runs them while this node leads, and grants leases
growth.py     adds the first replica once the cluster is large enough
"""
