"""The routes, a file per noun.

nouns.py             the modules in the order of the OpenAPI document, and their nouns
delegation.py        the limits of what a client may hand out
lock_out.py          replaces the keys and tokens that a removed machine knows
tenant_bodies.py     what clients send to create and change tenants
tenant_contents.py   the operations that delete everything in a tenant's namespaces
top_level_domains.py  tells which names of namespaces would hide public or local domains from containers

apps.py              apps; deployments.py: their changes and history; app_requests.py: the requests to their domains
stacks.py            compose projects; git_stacks.py: their repositories; manifests.py: Kubernetes manifests
stack_deploys.py     the history and the progress of a stack's deploys
clones.py            rollbacks with data, clones of stacks, and restore tests
restores.py          restores of whole stacks, and their undo
stack_runs.py        one-off containers of a compose project's services
catalog.py           the catalogue: its sources, their templates, and the stacks from these
helm.py              releases of Helm charts; helm_charts.py: charts; helm_repositories.py: their repositories
jobs.py              jobs and their runs; pipelines.py: pipelines and their runs
previews.py          previews of pull requests
containers.py        containers; container_files.py: copies their files;
                     exec.py: commands in them, and connections to their ports, over a WebSocket
services.py          services
volumes.py           volumes; volume_data.py: their data; backup_schedules.py: their scheduled backups
backups.py           the backups of stacks, and their recovery points; backup_policy.py: the policy
volume_copies.py     the copies of volumes on other nodes; volume_moves.py: moves while apps run
volume_files.py      single files of a volume
databases.py         databases: their protection, restores to a point in time, and major upgrades
survival.py          what stops if a machine dies
volume_undo.py       what replacing a volume's data would lose, and the way back
earlier_backups.py   warns of the backups of other clusters in a schedule's target
stored_dumps.py      loads a schedule's dumps in an app
archive_reach.py     says when a WAL archive has later commits than a restored backup
kept_copies.py       copies of volumes' data that are not in use
domains.py           domains; certificates.py: their certificates
addresses.py         floating addresses; address_checks.py: whether a new one is free
secrets.py           secrets; config_files.py: config files
namespaces.py        namespaces; tenants.py: the teams that they belong to
network_policies.py  network policies; security_policies.py: which images may run
image_scans.py       scans of images for vulnerabilities
priority_classes.py  priority classes
nodes.py             nodes; overlay.py: the network between them; reboots.py: reboots of their machines
cloud_providers.py   cloud providers; cloud_instances.py: machines there; node_pools.py: groups of them
images.py            images on the nodes; cluster_images.py: those that the cluster holds
cluster.py           the cluster's status; join_tokens.py: tokens for new nodes;
                     cluster_keys.py: its gossip keys; config.py: its settings
upkeep.py            the leadership, and backups of the replicated state
upgrades.py          upgrades of all nodes
health.py            health of the cluster, of containers and of nodes
alerts.py            alerts; alert_receivers.py: who hears of them; silences.py: of which they do not
auth.py              logins, API keys, and the key that signs tokens
single_sign_on.py    logins at OpenID Connect providers; login_providers.py: these providers
route_logins.py      the codes with which users enter apps that have a login
second_factors.py    the second factors of users; second_factor_checks.py: checks of their codes
owners.py            the owners of objects that act without a request
users.py             users; groups.py: groups; roles.py: custom roles
audit.py             the audit log
observability.py     exports to other systems; prometheus.py: what Prometheus finds here
history.py           the usage in the last hours
stream.py            events
batch.py             several operations in one request; requests.py: all over one WebSocket
docs.py              the OpenAPI document and the reference page
"""
