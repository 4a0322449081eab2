"""The implementation of the asynchronous API client. scripts/sync_client.py generates `_sync` from it.

methods.py           combines all methods of the client
requests.py          untyped requests to any path; retries.py: their retries and failover
transport.py         requests and streams over httpx2; items.py: iterates over a streamed response
operations.py        the base class of the typed methods, with support for paginated lists
output.py            streams container output; logs.py: the methods that read logs
archives.py          streaming downloads and uploads: volumes, files, and backups of the replicated state

nouns.py             combines the methods of all resource types, which have one file each:
access.py            access control
addresses.py         floating addresses
apps.py              apps; app_requests.py: the HTTP requests to their domains
backups.py           backups
backup_policy.py     the backup policy
clones.py            clones, restore tests and rollbacks that include data
catalog.py           the catalogue of templates
certificates.py      TLS certificates of domains
cluster.py           the cluster
config_files.py      config files
containers.py        containers
database_logins.py   connection details of added databases
databases.py         databases
deployments.py       deployments
images.py            images on nodes; cluster_images.py: images stored in the cluster
domains.py           domains
helm.py              Helm charts
jobs.py              jobs
join_tokens.py       join tokens for new nodes
manifests.py         Kubernetes manifests
namespaces.py        namespaces
network_policies.py  network policies
pipelines.py         pipelines
previews.py          previews of pull requests
security.py          image scans and security policies
nodes.py             nodes
cloud.py             cloud providers and their machines
observability.py     exports to other systems, and alert receivers
history.py           CPU, memory and network usage in the last hours
secrets.py           secrets
services.py          services
stacks.py            stacks; git_stacks.py: their Git repositories
new_stacks.py        finds a free stack name, and inspects a repository
variables.py         parses a ``.env`` file
stack_history.py     the history of a stack
stack_settings.py    the settings of a stack
stack_undo.py        the rollback of a stack's last change
stack_adoption.py    the compose project that a stack would adopt
stack_deploys.py     the deploys of a stack; stack_runs.py: its one-off containers
restores.py          the restores of a stack
stack_recovery.py    the recovery of lost data
tenants.py           tenants
volumes.py           volumes
survival.py          failure impact: what stops if a machine fails
volume_files.py      the directories of volumes
"""
