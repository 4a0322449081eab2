"""Runs the tasks of this node. A task is one container of an app or a job, and everything that replaces it in place.

lifecycle          pure: decides the next operation of one task; takes `inputs`, returns `effects`
status             pure: how the reported status follows the container
restarts           pure: whether, and after what pause, an exited container is restarted; `pauses`: all other pauses
restart_grace      pure: how long a container may fail a Docker-style health check before it is restarted
probing            pure: which health probes a task needs
observations       pure: what closed ports and crash loops add to the results of the checks
port_names         pure: replaces the names of ports in checks by their numbers
container_exit     pure: why a container ended
former_container   pure: what the labels of an unknown container say
container_spec     pure: the container that an app's spec describes
service_links      pure: the variables by which Kubernetes announces Services

replica            pure: when each container of a replica with sidecars may start and stop
side_specs         pure: the specs of the containers beside the main one

driver             feeds the lifecycles and performs their effects
replicas           sequences the containers of each replica
fences             what is asked about the fences around replicas whose volumes fail over
dependents         stops the replicas of deleted apps after those that depend on them
operations         executes the operations on the engine; `image_pulls` shares pulls between tasks
lent_names         keeps containers from getting the base image of a build that has borrowed their image's name
status_reporter    sends status changes to the cluster in batches
"""
