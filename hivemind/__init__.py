"""Hivemind's daemon, command line and Python client. docs/internals/architecture.md describes the design.

__main__.py                 the entry point of ``python -m hivemind`` and of the ``hivemind`` command
package_import_priority.py  makes this project's packages take precedence over others with the same names
config.py                   loads the daemon's settings from flags, environment and file; settings.py: their definitions

node/           assembles and runs the components of a node
machine/        the systemd unit, and the checks of `hivemind doctor`
reboots/        rolling reboots
installation/   distributes Hivemind to other machines, and replaces the installed version
upgrade/        rolling upgrades
lifecycle/      creating, joining and leaving a cluster, and node removal
backups/        coordinates stack backups on the leader
recovery/       backups of the cluster state, disaster recovery and offline repairs
certificates/   TLS certificates for domains
credentials/    manages a running node's certificates, keys and passwords
api_server/     serves the API
stack_drivers/  executes stack deploys and restores on the leader
cluster/        this node's view of the other nodes
orchestrator/   scheduling and reconciliation on the leader
cloud/          machines at cloud providers
peer/           mutual TLS connections between nodes
observability/  logging and metrics; exports/: export to other systems; alerting/: alert notifications
system/         the machine's address, secret files and Ctrl-C, for the daemon and the commands

cli/                the command line; client/: the Python client
git_deploy_worker/  the subprocess in which a node deploys a stack from git
progress/           awaits deploys and prints their progress, for cli/ and git_deploy_worker/; terminal/: tables and
                    bars
deploying/          the library that prepares and submits deploys
dashboard/          the web dashboard at ``/``; manual/: the manual at ``/docs``, built from the Markdown in docs/
"""
