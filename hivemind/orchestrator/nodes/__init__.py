"""The leader's management of nodes: liveness, rescheduling, Raft voters and the feature level.

evacuation.py         evacuates nodes that are reachable, but have been unable to start containers for `restart_grace_s`
feature_level.py      raises the cluster's feature level, enabling new features, once all nodes' versions support it
liveness.py           decides which nodes are ready, restarting, lost or gone
mass_loss.py          detects a mass loss of nodes, and raises the alert that pauses rescheduling
liveness_observer.py  collects the leader's observations of each node, from which `liveness` decides its status
pinger.py             pings suspected nodes over the peer channel, so that the leader can confirm that they are lost
rescheduling.py       reschedules the tasks of lost and removed nodes
missing_isolation.py  reschedules tasks that are stuck on a node which cannot provide the network isolation that they
                      need
voters.py             chooses the Raft voters: 1, 3 or 5 nodes, spread over the `topology.zone` label, one change at a
                      time
"""
