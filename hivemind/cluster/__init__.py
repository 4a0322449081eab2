"""This node's view of the other nodes, and its links to them.

addresses.py          resolves each node's peer address; known_peers.py: stores the addresses on disk for restarts
seed_search.py        finds members whose addresses have changed
duplicates.py         rejects a second daemon that has the identity of a running node, and raises an alert
gossip_meta.py        the metadata that a daemon gossips; gossip_exchange.py: gossip's streams to one member
dead_nodes.py         the nodes that gossip considers dead; silent_nodes.py: unresponsive nodes that get no traffic
lost_machines.py      checks whether a lost node is powered off, or only its daemon is down
broken_connections.py  resets connections to containers that are powered off or fenced
traffic_replica.py    the cluster state plus local observations, for routing traffic without a leader
view.py               the leader, voters and members, for the API
forwarding.py         forwards proposals to the leader; leader_calls.py: relays and cancels calls to the leader
orchestrator_deps.py  adapts Raft, gossip and containers to the orchestrator's interfaces
own_daemon.py         calls a daemon from its own machine, without a login
clock_watch.py        compares this node's clock with the other nodes' clocks
link_watch.py         reports broken links and unreachable nodes, and moves leadership to avoid them
udp_watch.py          alerts while gossip works only over TCP
quorum_watch.py       this node's alert for a lost quorum; slow_disk_watch.py: its alert for a slow disk
last_time.py          stores the last trusted time on disk; future_times.py: handles timestamps in the future
reversion_watch.py    reports nodes whose Raft log reverted to an earlier state
state_check.py        compares the state machines of all nodes, and replaces one that has diverged
"""
