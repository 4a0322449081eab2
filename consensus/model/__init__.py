"""The rows of the replicated state and their values: frozen Structs, one file per resource type, without I/O or clock.

workload.py                    the common part of the specs of apps and jobs: the containers, and the nodes where they
                               may run
container_settings.py          the settings of every container; container_value_parsers.py: parses devices, capabilities
                               and so on
side_container.py              sidecars and init containers; host_access.py: settings that give node access
mount_source.py                the mounted paths whose home a volume is
mounts.py                      mounts in containers; secret_and_config_mounts.py: validates the mounts of secrets and
                               configs
tmpfs.py                       Docker's short syntax for tmpfs mounts
container_resources.py         requests and limits; devices.py: GPUs and other devices, and which replica gets which
process_engine_support.py      which settings the process engine cannot honour
app.py                         apps; app_spec.py: their specs
job.py                         jobs; job_run.py: their runs; cron_schedule.py: cron schedules
task.py                        tasks: replicas of apps and attempts of job runs; task_wait_reasons.py: why a placed task
                               cannot start yet
container_findings.py          problems that a node has found in a container, such as a closed port or a crash loop
database_connection_errors.py  detects an app that lacks its database's URL, or requires TLS from its database
failure_advice.py              advice on how to fix a failing container
legacy_messages.py             recovers state from the messages of older nodes
moment.py                      orders stored events by their log positions
deployment.py                  deployments; update_strategy.py: update strategies; deployment_hook.py: deployment hooks
autoscale.py                   autoscaling by CPU usage
dependency.py                  the order in which apps start
health_check.py                health checks, and post-start and pre-stop actions
restart_policy.py              restart policies
affinity.py                    node affinity
scheduler_settings.py          settings of the scheduler
priority.py                    priority classes
catalog_source.py              template collections for the catalog
replica_move.py                moves of running replicas
image_pruning_settings.py      image garbage collection settings; observability_settings.py: metrics export settings
component_alerts.py            alerts about failing daemon components
image.py                       image names and digests; image_pin.py: digests pinned in specs; architecture.py: CPU
                               architectures
image_update.py                automatic image update settings, and the last check of the tags
cluster_image.py               images stored in the cluster
image_and_env_validation.py    validates the strings in a container's spec
regex_error_messages.py        readable descriptions of field patterns, in place of regular expressions
sizes_and_durations.py         sizes and durations as users write them; address_validation.py: checks of URLs and
                               servers
service.py                     services; published_port.py: ports that nodes open for clients
host_advice.py                 the fix for an HTTP check whose `Host` header the app rejects
name_change.py                 recently deleted names that also exist in another namespace
name_claim.py                  when a namespace got a name on a shared network
host_path_home.py              the node that has the files of a written host path
http_route.py                  domains and paths under which HTTP clients reach apps; route_login.py: route logins
route_headers.py               route headers and CORS; route_patterns.py: route rewrites; rate_limit.py: route rate
                               limits
forward_auth.py                forward authentication: another server authorizes the requests of a route
overlay_network.py             the overlay network
floating_address.py            floating addresses
network_isolation.py           networks of containers; network_policy.py: policies for connections
ownership.py                   the owner on whose behalf an object acts
pipeline.py                    pipelines; pipeline_trigger.py: which pushes begin a run; pipeline_step.py: custom steps
pipeline_stack.py              a stack as the target of a pipeline
saved_git_source.py            a stack's repository in a recovery point, and the command that reconnects it
stack_deploy.py                the deploys of stacks
stack_settings.py              what users have set for a stack outside of its files
stack_state.py                 the current deploy of a stack
stack_rendering.py             the source of a stack, and the specs that were rendered from it
spec_merge.py                  compares and merges specs field by field
stack_build_settings.py        the build settings of a stack without a compose file
spec_patch.py                  merge patches on specs, for the settings of stacks
compose_adoption.py            the adoption of a compose project by a deploy
stack_checkpoint.py            the objects that a stack's last deploy replaced, for rollback
stack_backup_contents.py       the contents of a stack backup other than volume data
restore.py                     the restores of stacks
pipeline_run.py                runs of pipelines; pipeline_cache.py: the caches kept between runs
ssh.py                         SSH addresses of repositories, and host keys
preview.py                     previews of pull requests
commit_status.py               the status of commits at git servers
path_patterns.py               patterns of paths, as in .dockerignore
image_scan.py                  vulnerabilities of images; security_policy.py: which images may run
certificate.py                 certificates of domains; domain_settings.py: settings of domains
added_database.py              naming conventions of added databases, which users add through a stack's settings
database_connections.py        the address, account and URL with which clients log in to an added database
credential_detection.py        recognises variables that probably hold credentials
database_addresses.py          the databases that a container's variables, command and secrets name
migration_record.py            which versions of a migration have started on some data
database_variables.py          the variables that added databases define, and `${NAME}` expansion in settings
database_settings.py           the images of the databases that are added to stacks
secret.py                      secrets; config_file.py: config files; secret_and_config_versions.py: their versions
trusted_ca_settings.py         the CAs that the cluster trusts for outgoing connections
secret_references.py           placeholders for secret values in a spec
volume.py                      volumes; backup.py: their scheduled backups; volume_copies.py: their live, kept and
                               discarded copies
recovery_point.py              the recovery points in a backup repository, and their retention
backup_selection.py            the host paths and file patterns that select what a stack backup contains
backup_policy.py               the cluster's backup policy, and the backups of each stack
volume_group.py                volumes with copies on other nodes; volume_settings.py: cluster-wide volume defaults
database.py                    database apps, whose commits are replicated synchronously
postgres_options.py            the settings on the command line of a PostgreSQL server
pre_update_snapshot.py         the snapshots of volumes before updates of their apps
anonymous_volume.py            anonymous volumes, which a replica gets although its spec does not name them
data_transfer.py               copies files from a replica's container into new volumes that an update mounts over them
misplaced_data_directory.py    data directories that a secret reference has moved out of their volumes
database_data_paths.py         where the images of database servers write their data
node.py                        nodes
cloud_provider.py              cloud providers; cloud_machine.py: machines that the cluster creates there
node_pool.py                   node pools
operation.py                   long-running operations, and the records that make conflicting ones wait
rolling_reboot.py              reboots of machines
mount_passwords.py             the passwords in the mount options of volumes
cluster.py                     the cluster's identity and secrets; setting.py: its settings; join_token.py: tokens for
                               new nodes
clone.py                       isolated copies of stacks
feature_level_upgrade.py       records when the cluster reached each feature level
namespace.py                   namespaces; tenant.py: the tenants that they belong to
namespace_ownership.py         the successive owners of a namespace, and the IDs that their data carries
variable_errors.py             finds the environment variables that a program's log complains about
user.py                        users, API keys and revoked tokens; access.py: roles and groups
second_factor.py               two-factor authentication
login_provider.py              OpenID Connect providers, and their users
audit.py                       the audit log; request_origin.py: the user's request that led to a command
alert.py                       alerts; alert_receiver.py: their receivers
alert_titles.py                the short title of each kind of alert
event.py                       events
domain_health.py               the observed health of domains; domain_page.py: maintenance and error pages
build_settings.py              the base images of generated Dockerfiles
"""
