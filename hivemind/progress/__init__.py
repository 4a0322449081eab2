"""Waits for deploys and prints their progress, for the command line and for the process of a git run.

A wait that fails prints the reason, and exits or raises. The waits also work outside a CLI command.

app_progress.py         waits for the replicas of an app
backup_progress.py      waits for the backups of stacks
changes.py              shows what a deploy has changed, and waits for it
connection.py           the interface that these waits need from their caller
database_passwords.py   waits until an added database and its clients have its new password
deployment_progress.py  waits for a deployment and for the replicas that it started, or undoes it
diagnosis.py            explains why an app's containers are not serving
events.py               prints the progress that the deploy library reports
older_clusters.py       coordinates a stack deploy on a cluster below feature level 6
polling.py              polls the API until a condition holds
restore_progress.py     waits for the restore of a stack
release_progress.py     waits for the hooks of a release
replication.py          waits until volumes are in the storage pool and replicated
rollout_progress.py     waits for the steps of a deployment, and shows them
run_progress.py         waits for the run of a job
root_cause.py           prints the root cause of a failed deploy, and groups its alerts
service_lines.py        shows the progress of each service of a deploy, at a terminal or in a pipe
stack_progress.py       waits for a stack deploy, and prints its progress and its result
"""
