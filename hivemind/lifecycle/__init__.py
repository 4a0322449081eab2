"""A node's cluster membership, from creating or joining the cluster to leaving or being removed.

node_identity.py         loads the node's identity at startup, or gets a new one by bootstrapping or joining
bootstrap_election.py    elects which of several identically configured machines bootstraps; bootstrap_discovery.py:
                         their discovery
cluster_init.py          creates the cluster's CA, keys and admin user on the first node
joining.py               the new node's side of a join; join_handler.py: the existing member's side
seed_cluster_check.py    checks on later starts that the configured join addresses belong to the node's own cluster
cloned_machine_check.py  keeps a daemon out of the cluster if another machine is running with its identity
post_join.py             the setup that remains once Raft is running; stored on disk to survive a crash
node_announcer.py        announces the daemon's starts and restarts
writer_handover.py       moves a node's replicated volumes to their mirrors before a stop or an upgrade
shutdown_handover.py     decides which volumes a stopping daemon hands over
leaving.py               drains and removes this node at the user's request
removal_watch.py         detects that other nodes have removed this node
errors.py                the error that terminates a daemon; bind_errors.py: raises it for ports that cannot be bound
"""
