"""The scheduler: chooses a node for each pending task, and explains the choice. Pure and deterministic.

filters.py                 rejects nodes that cannot run a task, and explains why no node can
place.py                   `place(snapshot, tasks) -> decisions`: filters, then spreads, then scores
score.py                   ranks the nodes that pass the filters
node_queues.py             priority queues, so that not every node is scored for every task
cluster_snapshot.py        the input of `place`, taken from a State
task_requirements.py       a task's requirements of its node
capacity.py                the reserved resources of each node
service_affinity.py        scores nodes by service affinity
node_load_and_distance.py  load and network distance of nodes, from gossip
preempt.py                 chooses the lower-priority tasks to preempt
balance.py                 finds a running replica that would be better placed on another node
unschedulable.py           detects tasks that no node could run even if it were empty
"""
