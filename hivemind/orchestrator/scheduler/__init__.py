"""Chooses a node for each pending task, and explains the choice. Pure and deterministic.

filters.py       why a node cannot run a task, and the message of a task that no node can run
place.py         `place(snapshot, tasks) -> decisions`: filters, then spread, then scores
score.py         which of the nodes that fit is best
queue.py         priority queues, so that not every node is scored for every task
snapshot.py      the input of `place`, taken from a State
demand.py        what a task requires of its node
capacity.py      how much of each node is reserved
affinity.py      how well nodes match a service affinity
node_metrics.py  load and network distance of nodes, by gossip
preempt.py       which lower-priority tasks are preempted to make room
balance.py       which running replica would be better on another node
impossible.py    tasks that no node could run even if it were empty
"""
