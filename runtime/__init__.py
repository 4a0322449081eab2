"""The node runtime: runs this node's containers, and connects them to each other and to users.

agent               runs the tasks that the cluster's state assigns to this node; `agent_config` has its settings
engine_watch        forwards the container engine's events to the tasks, and detects an unresponsive engine
tasks/              one pure state machine per task, and the driver that performs its effects
engine/             the container engine interface, implemented for Docker and the process engine
health/             health probes of running containers
data_mounts/        provides secrets and configs to containers
volumes/            named volumes: mounts, data and backups
stores/             the directories and S3 buckets in which backups are stored
backups/            backups of whole stacks, and their repository
adoption/           takes over the Docker Compose projects that run on this node
databases/          database apps: synchronous replication, WAL archiving, restores and upgrades
images/             the images on this node: lists, pulls and removes them
builds/             builds images from a Dockerfile
pipelines/          executes CI/CD pipeline runs
registry/           the cluster's own image registry
scanning/           image vulnerability scans
logs/               retains the logs of removed containers, which the engine would lose
usage_history/      recent CPU, memory and network usage
container_gateway/  access to the containers of any node: logs, statistics, health and commands
network/            published ports, the overlay network between the containers of all nodes, and their DNS names
addresses/          the floating IP addresses of this node
proxy/              the HTTP reverse proxy for the apps' domains
node/               measures this node, and reports its state to the cluster
supervision/        error boundaries that confine an unexpected error to one component, task or app
peers/              communication with other nodes
container_access    types for a container's logs, statistics, health and commands, and the errors in fetching them
bulk_transfer       bulk transfers in threads; `read_coalescing` coalesces their reads into large chunks
outgoing_tls        the CAs that the daemon trusts for user-specified servers
oom_scores          which processes the kernel kills first when memory runs out
system_calls        Linux system calls that some Python builds lack
tar_header_limits   reads the headers of user-supplied archives, with size limits
directory_listing   lists directories whose entries may be deleted concurrently
file_identity       identifies the machine, and a file independently of its path
mountinfo           parses a process's table of mounts
portable_files      reads the files of a user's project, handling the differences of macOS and Windows
trees               removes directories of any depth
ssrf_protection     requests to user-supplied URLs
request_errors      the errors of HTTP requests
labels              the labels and names of this node's containers and volumes on the engine
preloading          resolves lazy imports in a worker thread, before their first use
waiting             waits for several things at once
backoff             exponential backoff
"""
