"""Wait for deploys and other operations, and print their progress, for the CLI and the Git deploy worker.

If an operation fails, the waiting function prints the reason, and exits or raises. These functions also work outside a
CLI command.

app_progress.py          waits for the replicas of an app
backup_progress.py       waits for the backups of stacks
build_steps.py           shows a build as steps at a terminal, and collapses its output
deploy_steps.py          shows a deploy as steps at a terminal, with a live log
deploy_changes.py        shows what a deploy has changed, and waits for the changes to take effect
connection.py            the cluster connection interface that these functions need
database_passwords.py    waits until a stack's database and its client apps use a new password
deployment_progress.py   waits for an app's deployment and its new replicas, or rolls the deployment back
diagnosis.py             explains why an app's containers are not serving
events.py                prints the progress events that the deploy library reports
client_driven_deploy.py  coordinates a stack deploy on an older cluster (below feature level 6)
next_steps.py            prints the steps that the cluster recommends
polling.py               polls the API until a condition holds
restore_progress.py      waits for the restore of a stack
helm_hook_progress.py    waits for the hooks of a Helm release
replication_progress.py  waits until volumes are in the storage pool and replicated
rollout_progress.py      waits for the steps of a deployment, and shows them
job_run_progress.py      waits for the run of a job
root_cause.py            prints the root cause of a failed deploy, and groups the alerts that it caused
service_status_lines.py  shows a status line for each service of a deploy, on a terminal or in a pipe
silent_node.py           notes that the node has stopped responding, while a list of steps is shown
stack_progress.py        waits for a stack deploy, and prints its progress and its result
"""
