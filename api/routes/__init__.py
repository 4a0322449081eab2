"""The API's routes, with one file per resource type.

resource_types.py        the route modules in the order of the OpenAPI document, and their resource types
permission_granting.py   limits the permissions that a client may grant
removed_node_lockout.py  locks out a removed machine by rotating the keys and tokens that it knows
tenant_bodies.py         request bodies for creating and updating tenants
tenant_deletion.py       the operations that delete everything in a tenant's namespaces
top_level_domains.py     detects namespace names that would shadow public or local domains in containers

apps.py                    apps; deployments.py: their changes and history; app_requests.py: their access logs
new_stacks.py              helpers for a new stack: free names, suggested domains, and repository inspection
stacks.py                  compose projects; git_stacks.py: their repositories; manifests.py: Kubernetes manifests
stack_deploys.py           a stack's deploys; stack_history.py: a combined list of its deploys, builds and restores
stack_undo.py              rolls back a stack's last change
variables.py               parses the text of a .env file
stack_adoption.py          the shared folders and the images of a compose project that a stack would adopt
stack_settings.py          the variables, domains and other settings that a stack keeps across deploys
clones.py                  rollbacks with data, clones of stacks, and restore tests
long_operations.py         the long-running operations in progress, and what they are waiting for
restores.py                restores of whole stacks, and their undo
stack_recovery.py          recovers a stack's lost volumes and host paths
stack_runs.py              one-off containers of a compose project's services
catalog.py                 the catalog: sources, templates, and the stacks installed from them
helm.py                    Helm releases; helm_charts.py: charts; helm_repositories.py: their repositories
jobs.py                    jobs and their runs; pipelines.py: pipelines and their runs
previews.py                preview environments for pull requests
containers.py              containers; container_files.py: copies their files; exec.py: exec and port forwarding over a
                           WebSocket
services.py                services
volumes.py                 volumes; volume_data.py: their data; backup_schedules.py: their scheduled backups
backups.py                 stack backups and their recovery points; backup_policy.py: the backup policy
volume_copies.py           volume replication; volume_moves.py: live migration of volumes
host_path_moves.py         moves of host paths and hostpath volumes
volume_shares.py           makes a project's folder on a node the data of its volume
volume_files.py            individual files in a volume
database_logins.py         connection details and the URL of a stack's managed database
databases.py               databases: replication, point-in-time recovery and major upgrades
survival.py                failure impact: what stops if a node fails
mount_homes.py             which data the bind mounts of a compose project get
volume_undo.py             what replacing a volume's data would lose, and how to undo that
foreign_backup_warning.py  warns about other clusters' backups in a schedule's target
dump_restore.py            loads a backup schedule's dumps into an app
wal_archive_hint.py        warns if the WAL archive is newer than the backup being restored
kept_copies.py             retained data: replaced volume data that is kept for recovery
domains.py                 domains; certificates.py: their certificates
addresses.py               floating addresses; floating_address_checks.py: checks that a new address is free
secrets.py                 secrets; config_files.py: config files
namespaces.py              namespaces; tenants.py: the teams that own them
network_policies.py        network policies; security_policies.py: which images may run
image_scans.py             image vulnerability scans
priority_classes.py        priority classes
nodes.py                   nodes; overlay.py: the network between them; reboots.py: reboots of their machines
cloud_providers.py         cloud providers; cloud_instances.py: their machines; node_pools.py: groups of such machines
images.py                  images on the nodes; cluster_images.py: images in the cluster's registry
cluster.py                 the cluster's status; join_tokens.py: tokens for new nodes; cluster_keys.py: its gossip keys;
                           config.py: its settings
upkeep.py                  maintenance: leadership transfer, and backups of the replicated state
upgrades.py                upgrades of all nodes
health.py                  health of the cluster, of containers and of nodes
alerts.py                  alerts; alert_receivers.py: their receivers; silences.py: silences
auth.py                    logins, API keys, and the key that signs tokens
single_sign_on.py          single sign-on with OpenID Connect; login_providers.py: the providers
route_logins.py            the login codes for apps behind the cluster's login
second_factors.py          two-factor authentication; second_factor_checks.py: verifies its codes
owners.py                  the owners of automations, such as pipelines and schedules
users.py                   users; groups.py: groups; roles.py: custom roles
audit.py                   the audit log
observability.py           exports to other systems; prometheus.py: Prometheus service discovery
history.py                 recent resource usage
stream.py                  the event stream
batch.py                   several operations in one request; requests.py: any requests over one WebSocket
docs.py                    the OpenAPI document and the reference page
"""
