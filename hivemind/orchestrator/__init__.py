"""Scheduling and reconciliation on the Raft leader: which replicas and runs exist, and on which nodes.

A reconciler is a pure planning function that takes the cluster state and returns commands, or none if nothing must
change. The subpackages group them by topic, and the modules of this folder are the loop that runs them. The volumes and
stacks packages, and the monitor of floating IP addresses, have loops of their own.

If a replica has no node, the filters in scheduler/filters.py usually have rejected all nodes. Those filters also
produce the explanation that users see.

alerts/               alerts that the leader derives from the cluster state
apps/                 reconcilers that bring each app to its desired replicas: scaling, rollouts, hooks and dependencies
nodes/                the leader's management of nodes: liveness, rescheduling, Raft voters and the feature level
placing/              placement of tasks on nodes, and rebalancing
scheduled/            reconcilers that start and finish runs: jobs, volume backups, pipelines and pull request previews
scheduler/            the scheduler: chooses a node for each pending task, and explains the choice
stacks/               reconcilers for stack deploys and restores
volumes/              leader-side control of replicated volumes: mirrors, leases and failover
batches.py            splits large task commands, so that applying one blocks the event loop for under 20 ms
changed_names.py      tracks the names of changed apps and jobs separately for each of the orchestrator's reconcilers
config.py             the orchestrator's intervals and timeouts
deps.py               the dependencies that the daemon injects into the orchestrator
leader_only.py        runs a task only while this node is the Raft leader
loop.py               the entry point: runs the reconciliation loop (`Term`) while this node is the Raft leader
membership_view.py    the orchestrator's interface to gossip membership, which reports which nodes are alive
reconciler_stages.py  the stages of a reconciliation round, and which apps, jobs and nodes each stage must examine
raft_view.py          the orchestrator's interface to the local Raft node
leader_term_loop.py   the reconciliation loop for one Raft leadership term: rounds of planning and proposing
timers.py             timers that make the orchestrator re-examine an app or job at a set time, such as a job's next run
"""
