"""Reconcilers that bring each app to its desired replicas: scaling, rollouts, hooks and dependencies.

autoscaling.py         horizontal autoscaling of apps by CPU usage
cpu_reader.py          polls the nodes for the CPU counters of autoscaled apps' replicas
cpu_use.py             computes replicas' CPU usage in cores for the autoscaler, from readings of their CPU counters
dependencies.py        startup order of apps: an app's first replicas are placed only once the apps that it depends on
                       are up
failed_replicas.py     collects the last log lines of failing replicas and job runs, for deployment records and alerts
global_apps.py         chooses the nodes of global apps, which run one replica on each eligible node, like a DaemonSet
hooks.py               plans deployment hooks: decides whether a deployment must start or await one, and prunes old hook
                       runs
image_updates.py       automatic image updates: the leader polls registries for the tags of apps with `image_updates`
limits.py              computes the surge and unavailability limits for replacing an app's replicas
new_versions.py        redeploys apps when a secret or config file that they use gets a new version
replica_sets.py        computes an app's desired replicas: which slots (replica numbers) it should have, and each slot's
                       revision
replicas.py            creates missing replicas and removes surplus ones
restart_dependents.py  restarts an app after a dependency restarts, if its `depends_on` entry has `restart` set
rolling.py             rolling replacement of outdated replicas: those of restarted apps, on draining nodes, or of old
                       revisions
rollout.py             decides each app deployment's next transition (`Move`): next step, completion, failure or
                       rollback
stop_order.py          stops apps in reverse dependency order
successors.py          checks whether a replica's replacement could be scheduled at all, before the replica is stopped
                       for it
"""
