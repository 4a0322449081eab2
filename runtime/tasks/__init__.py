"""Runs this node's tasks. A task is one container of an app or job, including its in-place replacements.

Modules marked "pure" do no I/O.

lifecycle              pure: the state machine of one task; takes the events in `lifecycle_inputs`, returns the
                       `lifecycle_effects` to perform
status_transitions     pure: derives the reported status from the container's state
restart_policy         pure: whether and when an exited container is restarted; `task_delays`: all other delays
restart_grace          pure: how long a container may fail a Docker-style health check before it is restarted
health_check_planning  pure: which health probes a task needs
health_observations    pure: adds closed ports and crash loops to the results of the health checks
port_names             pure: resolves port names in health checks to numbers
container_exit         pure: why a container exited
orphaned_container     pure: identifies an unknown container from its labels
container_spec         pure: translates an app's spec into the engine's container spec
service_links          pure: Kubernetes-style environment variables for Services

container_order    pure: when each container of a replica with sidecars may start and stop
sidecar_specs      pure: the specs of sidecars and init containers

task_driver            feeds inputs to the lifecycles and performs their effects
replica_coordinator    orders the starts and stops of each replica's containers
dependency_stop_order  stops the replicas of deleted apps in reverse dependency order
engine_operations      executes operations on the engine
major_version_check    prevents a PostgreSQL image from starting on the data of another major version
status_reporter        sends status changes to the cluster in batches
"""
