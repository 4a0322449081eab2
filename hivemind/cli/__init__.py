"""The command line, with a module for each noun. All commands except `daemon` and some of `admin` use the API.

main.py                 ``hivemind``, the root of all commands; command_table.py: their list, in the order of the help
link.py                 TLS and the pinned CA of a command; install_source.py: where new machines get the program
lazy_commands.py        imports commands when they are needed
run.py                  ``run``; run_once.py: ``run --rm``
shortcuts.py            ``logs``, ``inspect`` and ``stats`` for resources of several kinds
usage.py                ``usage``: CPU, memory and network in the last hours
words.py                synonyms; habits.py: whole commands of Docker, kubectl and others; compose_words.py: those of
                        docker compose; swarm_words.py: the flags of docker service; kubectl_words.py: those of kubectl
completion.py           completion in shells; completed_names.py: that of names;
                        completed_words.py: that of other tools' words
manual.py               ``help``: the help of commands, and pages of the manual
daemon.py               ``hivemind daemon``; doctor.py: ``hivemind doctor``, which checks the machine

app.py                  apps; app_deploy.py: ``deploy`` and ``plan``; app_replicas.py: their number, and restarts;
                        app_update.py: updates, history and rollbacks; app_requests.py: requests to their domains
stack.py                compose projects, with compose_files.py: which files, stack_services.py: which services,
                        stack_folders.py: files for new volumes, and stack_builds.py: images; stack_run.py: their
                        single commands
apply.py                Kubernetes manifests; helm.py: releases of Helm charts
helm_charts.py          charts in repositories and folders; helm_chart.py: the chart and values of a command
helm_flags.py           Helm's flags; helm_progress.py: waits for hooks
deployment.py           deployments, which update apps step by step
job.py                  jobs
pipeline.py             pipelines
container.py            containers; container_exec.py: ``exec``; exec_terminal.py: its terminal, input and output;
                        port_forward.py: ``port-forward``; cp.py: ``cp``; tar_stream.py: its archives
service.py              services
volume.py               volumes; volume_files.py: backup files; backup_schedule.py: scheduled backups;
                        volume_requests.py: requests that copy data; kept_copies.py: data that is not in use
secret.py               secrets
domain.py               domains; certificate.py: their certificates; certificate_files.py: files with them
config_file.py          config files; data_source.py: reads files and values; keyed_data.py: kubectl's flags for both
image.py                images, with image_build.py; registry.py: logins to image registries
image_push.py           ``image push``; local_engine.py: the user's engine; registry_bridge.py: its way to the cluster
build_context.py        the files that a build gets
image_scan.py           scans of images for vulnerabilities
namespace.py            namespaces; tenant.py: tenants
plain_noun.py           commands of simple nouns, such as network policies; plain_nouns.py: the generated list of them
priority_class.py       priority classes
observability.py        exports to other systems
cloud.py                machines at cloud providers; pool.py: node pools
node.py                 nodes; overlay.py: the network between their containers;
                        node_add.py: ``node add``, which installs a node over SSH
cluster.py              the cluster and ``leave``; cluster_keys.py: the keys that encrypt gossip;
                        join_token.py: tokens for new nodes
admin.py                admin_config.py: cluster-wide settings; admin_files.py: backups and recovery;
                        admin_password.py: a new password for an admin; admin_service.py: the systemd unit
                        admin_repairs.py: skips an entry or drops a row on a stopped node
context.py              clusters to choose from; contexts.py: the file with their servers and tokens
auth.py                 ``login`` and ``logout``; password_input.py: ``--password-stdin``; api_key.py: API keys
user.py                 users; group.py: groups; role.py: roles
alert.py                alerts; audit.py: the audit log; events.py: events
status.py               ``status``, ``wait`` and ``version``; installed_version.py: the version
api_call.py             ``api``: requests to any path of the API

session.py              the common options: server, token and output format
own_namespace.py        keeps `rm` and its like from other namespaces than the chosen one
spec_options.py         flags for the spec of an app; app_spec.py turns them into a request body
container_args.py       arguments after ``--``
container_options.py    flags for the settings of containers; env_options.py: for their variables
strategy_options.py     flags for update strategies; unset.py: ``--unset``
spec_file.py            specs from YAML and JSON files
short_forms.py          Docker's short forms in flags and files; mount_forms.py: those of mounts;
                        route_forms.py: those of routes
verbs.py                commands with a single request, such as ``ls`` and ``delete``; listing.py: reads whole lists
rows.py                 the flags of ``ls`` commands, such as --filter and --format; label_selector.py: --selector
terminal_text.py        keeps control characters of others' text from the terminal
output.py               prints tables, JSON and YAML; json_path.py, go_template.py: fields that kubectl's templates
                        choose;
                        table.py: text in columns; readable.py: sizes and times;
                        logs.py: container logs; log_lines.py: those of several side by side
seconds.py              the values of --timeout
waiting.py              polls until a condition holds; progress.py: the progress bar
app_progress.py         waits for replicas; rollout_progress.py, deployment_progress.py: for a deployment
drain_progress.py       waits for a drain
exits.py                exit codes; diagnosis.py: why containers do not start
"""
