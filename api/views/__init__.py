"""The API representations of resources: frozen Structs built from the replicated state, one file per type.

address.py                       floating addresses, with the nodes that hold them
app.py                           apps; image_update.py: the last check for newer images
backup_schedule.py               backup schedules
stack_backup.py                  the backup policy, the backups of stacks, and recovery points
cloud_instance.py                machines at cloud providers; node_pool.py: node pools
container.py                     containers (called tasks in the replicated state)
database.py                      managed databases, with their replication status and WAL archives
database_example_commands.py     the commands that connect to an added database, and import a dump
deployment.py                    deployments
job.py                           jobs and their runs
namespace.py                     namespaces
network_policy.py                network policies
security_policy.py               security policies; image_scan.py: vulnerabilities of images
node.py                          nodes; reboot.py: reboots of their machines
overlay.py                       the overlay network
automation_owner.py              automations, such as pipelines and schedules, and the users who own them
pipeline.py                      pipelines; pipeline_run.py: their runs
log_excerpts.py                  removes log lines from messages, for clients that may not read logs
preview.py                       previews of pull requests
service.py                       services
stack.py                         stacks; stack_git_source.py: their git repositories; stack_deploy.py: their deploys
tenant.py                        tenants and their usage
build_settings_update.py         the request that changes the build settings of a stack
certificate.py                   certificates of domains
secrets_and_configs.py           secrets, config files and their versions
volume.py                        volumes; volume_replication.py: their replicas on other nodes
durable_responses.py             whether HTTP responses currently wait until writes are replicated
replication_progress.py          the steps that remain until a volume is replicated
domain.py                        domains, with their routes and certificates
differences.py                   the differences between two specs or two texts
env_redaction.py                 hides the values of environment variables
struct_fields.py                 copies the fields that two Structs have in common
health_counts.py                 the numbers of healthy and unhealthy nodes, containers and services
mount_locations.py               where the live files of each mount are
mount_steps.py                   the ways forward after a request was refused because of a mount
lazy_mapping.py                  a lazy mapping that computes values on access
container_findings.py            diagnoses of a container's problems
port_wait_message.py             how long to wait for a replica's port to open, and advice for the meantime
port_warnings.py                 the warning about a service `web` that does not listen on its port
network_restriction_warnings.py  warnings about access restrictions that a node without the overlay network cannot
                                 enforce
failure_impact.py                what stops if a node fails
deploy_steps.py                  the steps of a deploy; service_progress.py: a sentence on each service's progress
stack_drift.py                   a stack's unapplied commit and settings, and its manual changes
stack_failure_cause.py           the root cause of a failed deploy, its effect on the site, and the next step
failure_steps.py                 the steps after a failed deploy
reconnect_step.py                the step that reconnects a restored stack to its git repository
lost_data_steps.py               the steps for lost volumes and host paths
stranded_steps.py                the steps for replicas whose data is on a drained or cordoned node
stack_next_steps.py              the steps for a stack's status, and why its site is not running
stack_topology.py                the domains, services, databases and volumes of a stack, and their connections
writable_layer_data.py           the data that a stack's services have outside their volumes, and how to keep it
stack_history.py                 the entries of a stack's history; stack_summary.py: its overall status
stack_restore.py                 the restores of stacks
restore_test.py                  the restore tests of stacks
"""
