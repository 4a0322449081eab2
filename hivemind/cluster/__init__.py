"""This node's view of the other nodes, and its links to them.

addresses.py          where each node's peer channel is; known_peers.py: the addresses kept on disk for a restart
seed_search.py        finds the members whose addresses have changed
duplicates.py         refuses a second daemon with the identity of a running node, and raises an alert
gossip_meta.py        the metadata that a daemon gossips; gossip_exchange.py: gossip's streams to one member
dead_nodes.py         the nodes that gossip considers dead; silent_nodes.py: those that get no traffic before a verdict
lost_machines.py      which lost nodes are off, and which only lack their daemon
broken_connections.py resets the connections to replicas that are off or fenced
traffic_replica.py    the replica with this node's own observations, by which it directs traffic without a leader
view.py               leader, voters and members, for the API
forwarding.py         forwards proposals to the leader; leader_calls.py: relays and cancels such calls
orchestrator_deps.py  Raft, gossip and containers, as the orchestrator needs them
own_daemon.py         calls a daemon from its own machine, without a login
clock_watch.py        compares this node's clock with the others
link_watch.py         reports broken links and unreachable nodes, and moves the leadership around them
udp_watch.py          raises an alert while gossip works only over TCP
quorum_watch.py       this node's alert about a lost quorum; slow_disk_watch.py: that about its slow disk
last_time.py          keeps the last credible time on disk; future_times.py: handles timestamps in the future
reversion_watch.py    reports nodes whose log reverted to an earlier state
state_check.py        compares the replicas of all nodes, and replaces one that differs
"""
