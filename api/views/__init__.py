"""The API representations of resources: frozen Structs built from the replicated state, one file per type.

address.py         floating addresses, with the nodes that hold them
app.py             apps; image_update.py: the last check of their tags
backup.py          backup schedules
stack_backup.py    the backup policy, the backups of stacks, and recovery points
cloud_instance.py  machines at cloud providers; node_pool.py: node pools
container.py       containers, which are the state's tasks
database.py        databases, with their protection and their archives
database_commands.py  the commands that connect to an added database, and import a dump
deployment.py      deployments
job.py             jobs and their runs
namespace.py       namespaces
network_policy.py  network policies
security_policy.py  security policies; image_scan.py: vulnerabilities of images
node.py            nodes; reboot.py: reboots of their machines
overlay.py         the overlay network
owner.py           automations and their owners
pipeline.py        pipelines; pipeline_run.py: their runs
preview.py         previews of pull requests
service.py         services
stack.py           stacks; stack_source.py: the repositories that they follow; stack_deploy.py: their deploys
tenant.py          tenants and their usage
build_changes.py   the request that changes the build settings of a stack
certificate.py     certificates of domains
versions.py        secrets, config files and their versions
volume.py          volumes; replication.py: their copies on other nodes
durable_responses.py  whether the guarantee of durable responses holds now
replication_progress.py  what a volume waits for until it is protected
domain.py          domains, with their routes and certificates
differences.py     the differences between two specs or two texts
env.py             hides the values of environment variables
fields.py          copies the fields that two Structs have in common
health_counts.py   the numbers of healthy and unhealthy nodes, containers and services
lazy_mapping.py    a lazy mapping that computes values on access
findings.py        the findings about a container
slow_start.py      how long to wait for a replica's port to open, and advice for the meantime
port_warnings.py   the warning about a service `web` that does not listen on its port
guard_warnings.py  warnings about workloads whose guards a node without the overlay cannot enforce
failure_impact.py  what stops if a node fails
stack_drift.py     a stack's unapplied commit and settings, and its manual changes
stack_cause.py     the root cause of a failed deploy, its effect on the site, and the next step
stack_topology.py  the domains, services, databases and volumes of a stack, and their connections
writable_layer_data.py  the data that a stack's services have outside their volumes, and how to keep it
stack_history.py   the entries of a stack's history; stack_summary.py: its overall status
restore.py         the restores of stacks
restore_test.py    the restore tests of stacks
"""
