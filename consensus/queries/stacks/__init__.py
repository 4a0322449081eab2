"""Queries about whole stacks: the progress of deploys and restores, history, drift and previews.

deploy_progress.py   computes the progress of each service during a stack deploy
deploy_steps.py      finds the step that a stack deploy has reached
migrated_data.py     the data that a migration can reach, and whether a newer version has migrated it
owned_objects.py     finds the objects that are deleted with a stack: those created by its deploys or by cloning
pauses.py            the services that a user has stopped individually, which automatic deploys leave stopped
pipeline_queue.py    per-tenant concurrency limit for pipeline runs: decides which runs must queue behind others
previews.py          decides each pull request preview's next step, and derives its pipeline
removed_volumes.py   the anonymous volumes that a rollback gives back to a service that it creates again
restore_progress.py  computes the progress of a restored stack's services, using the same rules as for a deploy
stack_drift.py       drift detection: finds the changes made to a stack since its git commit was deployed
stack_history.py     merges a stack's deploys, restores, and builds without a deploy into one ordered history
"""
