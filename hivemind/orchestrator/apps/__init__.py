"""Reconcilers that bring each app to its desired replicas: scaling, rollouts, hooks and dependencies.

autoscaling.py              horizontal autoscaling of apps by CPU usage
cpu_reader.py               polls the nodes for the CPU counters of autoscaled apps' replicas
cpu_use.py                  computes replicas' CPU usage in cores for the autoscaler, from readings of their CPU
                            counters
startup_order.py            startup order: places an app's first replicas only once its dependencies are up
failed_replica_logs.py      collects the last log lines of failing replicas and job runs, for deployment records and
                            alerts
global_apps.py              chooses the nodes of global apps, which run one replica on each eligible node, like a
                            DaemonSet
hooks.py                    decides whether a deployment must start or await a hook, and prunes old hook runs
image_updates.py            automatic image updates: the leader polls registries for the tags of apps with
                            `image_updates`
rollout_limits.py           computes the surge and unavailability limits for replacing an app's replicas
secret_config_redeploys.py  redeploys apps when a secret or config file that they use gets a new version
desired_replica_sets.py     computes an app's desired replicas: its slots (replica numbers), and each slot's revision
replicas.py                 creates missing replicas and removes surplus ones
restart_dependents.py       restarts an app after a dependency restarts, if its `depends_on` entry has `restart` set
rolling_replacement.py      gradually replaces the replicas of restarted apps, draining nodes and old revisions
deployment_transitions.py   decides each deployment's next transition: next step, completion, failure or rollback
stop_order.py               stops apps in reverse dependency order
replacement_feasibility.py  checks that a replica's replacement could be scheduled, before the replica is stopped
"""
