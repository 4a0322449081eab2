"""Queries about apps and their replicas: rollout progress, dependencies and placement constraints.

awaited_ports.py                 the ports on which a replica must listen before it gets requests
secret_and_config_usage.py       finds the objects that use a secret or config file, and the versions that they use
rollout_deadline.py              computes a rollout's progress deadline, after which the rollout fails
dependencies.py                  evaluates `depends_on` between apps, including stopped apps and ended replicas
devices.py                       queries about which of a node's devices, such as GPUs, are allocated to tasks
expected_ports.py                infers a service's probable ports when no route or published port names them
first_start.py                   checks whether the first replicas of a new app are working
dependency_restarts.py           finds the apps to restart after a dependency changes, for `restart` in `depends_on`
hostnames.py                     stable hostnames for stateful replicas, which are kept when the container is replaced
image_policy.py                  evaluates container images against security policies
image_updates.py                 automatic image updates: which of an app's tags are polled, and which updates are due
job_dependencies.py              evaluates the dependencies that a scheduled job's new version awaits before it runs
lost_replicas.py                 queries about replicas on lost nodes
probe_hosts.py                   chooses the domains that HTTP probes send as `Host`
secret_and_config_rollouts.py    finds new versions of secrets and configs that must be rolled out to an app
                                 automatically
rollout_progress.py              measures the progress of an app's deployment, for the leader and for users
singleton_services.py            detects compose services that must not run twice in an update: one replica, no port
stop_order.py                    stops apps in reverse dependency order when they are stopped or deleted together
unresolved_secret_references.py  finds secret references that would reach a container unexpanded, and explains how to
                                 fix them
"""
