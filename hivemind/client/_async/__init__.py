"""The asynchronous client. scripts/sync_client.py generates `_sync` from it.

methods.py           all methods of the client
requests.py          any operation, untyped, with retries.py: its retries and failover
transport.py         requests and streams over httpx2; items.py: the parts of a streamed answer
operations.py        typed lists; the base of the others
output.py            output of containers; logs.py: their logs
archives.py          data of any length: of a volume, and of the replicated state

nouns.py             the operations of all nouns, which are in a file each:
access.py            access
addresses.py         floating addresses
apps.py              apps; app_requests.py: the requests to their domains
backups.py           backups
backup_policy.py     the backup policy
clones.py            clones, restore tests and rollbacks with data
catalog.py           the catalogue of templates
certificates.py      certificates of domains
cluster.py           the cluster
config_files.py      config files
containers.py        containers
database_logins.py   how to connect to added databases
databases.py         databases
deployments.py       deployments
images.py            images on nodes; cluster_images.py: those that the cluster holds
domains.py           domains
helm.py              Helm charts
jobs.py              jobs
join_tokens.py       tokens for new nodes
manifests.py         Kubernetes manifests
namespaces.py        namespaces
network_policies.py  network policies
pipelines.py         pipelines
previews.py          previews of pull requests
security.py          scans of images, and security policies
nodes.py             nodes
cloud.py             cloud providers, and machines there
observability.py     exports to other systems, and receivers of alerts
history.py           the usage of CPU, memory and network in the last hours
secrets.py           secrets
services.py          services
stacks.py            stacks; git_stacks.py: their repositories
new_stacks.py        free names, and reading a repository
variables.py         parses a ``.env`` file
stack_history.py     the history of a stack
stack_settings.py    the settings of a stack
stack_undo.py        the rollback of a stack's last change
stack_adoption.py    the compose project that a stack would adopt
variables.py         the parser of .env files
stack_deploys.py     the deploys of a stack; stack_runs.py: its one-off containers
restores.py          the restores of a stack
tenants.py           tenants
volumes.py           volumes
survival.py          what stops if a machine dies
volume_files.py      the directories of volumes
"""
