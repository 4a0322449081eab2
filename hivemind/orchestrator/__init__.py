"""The orchestrator, which runs on the Raft leader and decides which replicas and job runs exist, and where.

placement.py lists the reasons why a replica can be left without a node. Usually no node fits: the filters in
scheduler/filters.py reject nodes, and produce the message that users see.

Reconcilers are pure functions `plan(state, …) -> commands`. They return nothing if there is nothing to change.

Nodes:
liveness.py         decides which nodes are ready, restarting, lost or gone
mass_loss.py        pauses rescheduling when many nodes are lost at once
rescheduling.py     replaces the tasks of lost nodes
evacuation.py       moves replicas off nodes that cannot start containers
unisolated.py       moves tasks that are stuck on a node which cannot isolate them
voters.py           chooses the 1, 3 or 5 nodes that vote in Raft
features.py         raises the feature level after an upgrade

Desired replicas and runs:
global_apps.py      chooses the nodes of apps with one replica per node
autoscaling.py      scales apps by CPU usage; cpu_use.py computes the usage, cpu_reader.py polls it
new_versions.py     redeploys apps when their secrets or configs change
image_updates.py    polls the image tags of apps, and reports or rolls out new images
followers.py        restarts apps after their dependencies restart
rollout.py          plans the next step of each deployment
restores.py         plans the next step of each restore, run from stack_drivers; restore_placement.py: its nodes
restore_forecast.py  predicts whether the restored stack could start
stack_deploys.py    plans the next step of each stack deploy; it has its own loop, in stack_drivers
hooks.py            runs the hooks of a deployment
failed_replicas.py  collects the last log lines of replicas that failed a deployment, and of failing runs
replica_sets.py     decides the revision of each replica of an app
limits.py           limits how many replicas of an app may be replaced at once
replicas.py         creates missing replicas and removes surplus ones
held_stops.py       stops apps in reverse dependency order
rolling.py          replaces outdated replicas; successors.py: keeps those whose replacement could not start
jobs.py             starts scheduled runs, and prunes old ones
runs.py             starts the attempts of a run, and ends it
waits.py            starts queued operations, and raises alerts about long waits
backups.py          starts scheduled backups; verifications.py: schedules their verification
rewinding.py        rewinds schedules that a wrong clock has advanced
undo_copies.py      expires the volume data that was kept for undoing a restore
misplaced_data_alerts.py  alerts about databases that write outside their volumes
reference_alerts.py  alerts about apps and jobs with unresolved secret references
owner_alerts.py     alerts about objects that have stopped because they have no owner
pipelines.py        assigns pipeline runs to nodes, and ends them
pipeline_schedules.py  starts scheduled pipeline runs
previews.py         starts and ends the previews of pull requests

Placement:
placement.py        assigns each new task a node, or records why it has none
scheduler/          chooses the node
dependencies.py     finds the apps that wait for other apps
rebalancing.py      moves a running replica to a better node; balance_watch.py decides when to search for one
dry_run.py          simulates a deploy
volumes/            volume replication, moves and failovers; it has its own loop

Alerts:
failure_alerts.py   alerts about apps, rollouts and nodes that fail
job_alerts.py       alerts about scheduled jobs whose runs fail
image_alerts.py     alerts about new vulnerabilities of running images
address_watch.py    alerts and events about which node holds each floating address; it has its own loop

The reconciliation loop:
loop.py             starts the orchestrator when this node becomes leader; leading.py waits for that
term.py             runs rounds of planning and proposing during one leadership term
plans.py            selects the objects that each reconciler must examine
changed_names.py    tracks the changed apps and jobs for each reconciler
agenda.py           timers for apps and jobs
batches.py          splits large commands
observer.py         this leader's observations of each node
pinger.py           pings suspected nodes over the peer channel
config.py           intervals and timeouts
deps.py             the injected dependencies; members.py and raft_view.py are their interfaces
"""
