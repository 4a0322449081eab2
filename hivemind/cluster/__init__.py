"""This node's view of the other nodes, and its links to them.

peer_addresses.py       resolves each node's peer address; known_peers.py: stores the addresses on disk for restarts
moved_member_search.py  finds members whose addresses have changed
duplicate_identity.py   rejects a second daemon that has the identity of a running node, and raises an alert
gossip_meta.py          the metadata that a daemon gossips; gossip_exchange.py: gossip's streams to one member
dead_nodes.py           the nodes that gossip considers dead; silent_nodes.py: unresponsive nodes that get no traffic
lost_machine_probe.py   checks whether a lost node is powered off, or only its daemon is down
connection_reset.py     resets connections to containers that are powered off or fenced
routing_state.py        the cluster state plus local observations, for routing traffic without a leader
view.py                 the leader, voters and members, for the API
proposal_forwarding.py  forwards proposals to the leader; leader_calls.py: relays and cancels calls to the leader
orchestrator_deps.py    adapts Raft, gossip and containers to the orchestrator's interfaces
local_daemon_calls.py   calls a daemon from its own machine, without a login
clock_watch.py          compares this node's clock with the other nodes' clocks
partition_watch.py      reports broken links and unreachable nodes, and moves leadership to avoid them
udp_watch.py            alerts while gossip works only over TCP
quorum_watch.py         this node's alert for a lost quorum; slow_disk_watch.py: its alert for a slow disk
stored_clock_state.py   stores the last trusted time on disk; future_timestamps.py: handles timestamps in the future
log_reversion_watch.py  reports nodes whose Raft log reverted to an earlier state
state_check.py          compares the state machines of all nodes, and replaces one that has diverged
"""
