"""Queries about apps and their replicas: dependencies, images, ports, secrets and configs.

awaited_ports.py                 the ports on which a replica must listen before it gets requests
dependencies.py                  evaluates `depends_on` between apps, including stopped apps and ended replicas
dependency_restarts.py           finds the apps to restart after a dependency changes, for `restart` in `depends_on`
devices.py                       queries about which of a node's devices, such as GPUs, are allocated to tasks
expected_ports.py                infers a service's probable ports when no route or published port names them
image_policy.py                  evaluates container images against security policies
image_updates.py                 automatic image updates: which of an app's tags are polled, and which updates are due
lost_replicas.py                 queries about replicas on lost nodes
probe_hosts.py                   chooses the domains that HTTP probes send as `Host`
secret_and_config_usage.py       finds the objects that use a secret or config file, and the versions that they use
stop_order.py                    stops apps in reverse dependency order when they are stopped or deleted together
unresolved_secret_references.py  finds secret references that would reach a container unexpanded, and explains how to
                                 fix them
"""
