"""The commands, one package per group of resources.

access/        commands for logins, users, roles and tenants
admin/         commands that run, check and repair a node
apps/          commands for apps, deployments, jobs and pipelines
backups/       commands that back up and restore whole stacks
cluster/       commands for the cluster, its nodes and cloud machines
config/        commands for secrets and config files
containers/    commands that list containers, run programs in them and copy files
databases/     commands that add, restore and upgrade databases
helm/          commands for Helm charts and releases
images/        commands for images and registries
monitoring/    commands that show status, logs, events and alerts
network/       commands for services, domains, certificates and the overlay
stacks/        commands for compose projects and Kubernetes manifests
volumes/       commands for volumes and their backups
api_call.py    ``hivemind api``: requests to any path of the API
completion.py  ``hivemind completion bash|zsh|fish``
"""
