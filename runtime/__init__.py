"""Runs the containers of this node, and connects them to each other and to users.

agent           runs the tasks that the cluster's state assigns to this node; `agent_config` has its settings
engine_watch    forwards the engine's events to the tasks, and detects an unresponsive engine
tasks/          one pure state machine per task, and the driver that performs its effects
engine/         the interface to container engines, with Docker and the embedded engine behind it
health/         health probes of running containers
data_mounts/    secrets and configs in containers
volumes/        named volumes: mounts, data and backups
backups/        backups of whole stacks, and their repository
adoption/       takes over the compose projects that run on this node
databases/      database apps: synchronous replication, WAL archiving, restores and upgrades
images/         the images on this node: lists, pulls and removes them
builds/         builds images from a Dockerfile
pipelines/      executes the runs of pipelines
registry/       the cluster's own image registry
scanning/       image vulnerability scans
logs/           keeps log lines that the engine would lose
history/        recent CPU, memory and network usage
gateway/        access to the containers of any node: logs, statistics, health and commands
network/        published ports, the overlay network between the containers of all nodes, and their DNS names
addresses/      the floating addresses of this node
proxy/          the proxy of the apps' domains
node/           measures this node, and reports its state to the cluster
supervision/    contains an unexpected error to its own part, task or app
peers/          how this package talks to other nodes
container_access  the logs, statistics, health and commands of a container as values, and the errors of gateways
outgoing_tls    the CAs that the daemon trusts for user-specified servers
oom_scores      which processes the kernel kills first when memory runs out
system_calls    Linux system calls that some Python builds lack
tar_headers     reads the headers of users' archives within limits
folders         reads folders whose entries may vanish meanwhile
portable_files  reads the files of a user's project, where macOS and Windows differ from Linux
trees           removes directories of any depth
user_urls       requests to user-supplied URLs
request_errors  the errors of HTTP requests
labels          the labels and names of this node's containers and volumes on the engine
waiting         waits for several things at once
backoff         exponential backoff
"""
