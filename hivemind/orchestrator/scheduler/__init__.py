"""The scheduler: chooses a node for each pending task, and explains the choice. Pure and deterministic.

filters.py       rejects nodes that cannot run a task, and explains why no node can
place.py         `place(snapshot, tasks) -> decisions`: filters, then spreads, then scores
score.py         ranks the nodes that pass the filters
queue.py         priority queues, so that not every node is scored for every task
snapshot.py      the input of `place`, taken from a State
demand.py        a task's requirements of its node
capacity.py      the reserved resources of each node
affinity.py      scores nodes by service affinity
node_metrics.py  load and network distance of nodes, from gossip
preempt.py       chooses the lower-priority tasks to preempt
balance.py       finds a running replica that would be better placed on another node
unschedulable.py  detects tasks that no node could run even if it were empty
"""
