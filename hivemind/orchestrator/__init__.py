"""Scheduling and reconciliation on the leader: which replicas and runs exist, and on which node each runs.

placement.py lists the reasons why a replica can have no node. Usually no node fits: the filters in scheduler/filters.py
reject nodes, and produce the message that users read.

Reconcilers are pure functions `plan(state, …) -> commands`. They return nothing if there is nothing to change.

Nodes:
liveness.py         which nodes are ready, restarting, lost or gone
mass_loss.py        when many nodes are lost at once, their tasks stay for a while
rescheduling.py     replaces the tasks of lost nodes
evacuation.py       empties nodes that cannot start containers
unisolated.py       moves the tasks that wait on a node which cannot isolate them
voters.py           which 1, 3 or 5 nodes vote in Raft
features.py         raises the feature level after an upgrade

Desired replicas and runs:
global_apps.py      the nodes of apps with one replica on each node
autoscaling.py      the replica count by CPU usage; cpu_use.py computes the usage, cpu_reader.py reads it
new_versions.py     deploys apps again when their secrets or configs change
image_updates.py    looks up the tags of apps, and reports or rolls out new images
followers.py        restarts apps after others
rollout.py          the next step of each deployment
restores.py         the next step of each restore, driven from stack_drivers; restore_placement.py: its nodes
restore_forecast.py  whether the restored stack could start
stack_deploys.py    the next step of each stack deploy; it has a loop of its own, in stack_drivers
hooks.py            the hooks of a deployment
failed_replicas.py  the last log lines of the replicas that made a deployment fail, and of failing runs
replica_sets.py     the revision of each replica of an app
limits.py           how many replicas of an app may be replaced at once
replicas.py         creates missing replicas and removes surplus ones
held_stops.py       keeps the replicas of stopped apps until their dependents have ended
rolling.py          replaces outdated replicas; successors.py: keeps those whose successor could not start
jobs.py             starts scheduled runs, and prunes old ones
runs.py             starts the attempts of a run, and ends it
waits.py            starts the operations whose turn has come, and raises alerts for long waits
backups.py          starts scheduled backups; verifications.py: schedules their verification
rewinding.py        resets the schedules that ran ahead with a wrong clock
undo_copies.py      expires the copies that were kept to undo a restore
misplaced_data_alerts.py  alerts about databases that write outside their volumes
reference_alerts.py  alerts about apps and jobs with unresolved secret references
owner_alerts.py     alerts about objects that have stopped for lack of an owner
pipelines.py        assigns pipeline runs to nodes, and ends them
pipeline_schedules.py  starts scheduled pipeline runs
previews.py         starts and ends the previews of pull requests

Placement:
placement.py        gives each new task a node, or the reason why it has none
scheduler/          chooses the node
dependencies.py     which apps wait for other apps
rebalancing.py      moves a running replica to a better node; balance_watch.py decides when to search for one
dry_run.py          what a deploy would do
volumes/            the copies of volumes on other nodes, their moves and failovers; it has a loop of its own

Alerts:
failure_alerts.py   alerts about apps, rollouts and nodes that fail
job_alerts.py       alerts about scheduled jobs whose runs fail
image_alerts.py     alerts about new vulnerabilities of running images
address_watch.py    alerts and events about the holders of floating addresses; it has a loop of its own

The loop that runs them:
loop.py             starts a term when this node becomes leader; leading.py waits for that
term.py             rounds of planning and proposing
plans.py            which objects each reconciler has to examine
changed_names.py    the apps and jobs that changed, for each reconciler
agenda.py           the apps and jobs that are due at a time
batches.py          splits large commands
observer.py         what this leader has observed of each node
pinger.py           pings suspected nodes over the peer channel
config.py           periods and timeouts
deps.py             the dependencies; members.py and raft_view.py are their interfaces
"""
