"""Queries about stacks: deploys, history, git sources, and conflicts between long operations.

adoptions.py               adoptions, in which a stack takes over a running Docker Compose project and its data
operation_claims.py        computes claims: the volumes, apps and nodes that each long-running operation is currently
                           using
database_passwords.py      queries for rotating the password of a database that was created with `hivemind database add`
deploy_steps.py            finds the step that a stack deploy has reached
deploy_progress.py         computes the progress of each service during a stack deploy
git_stacks.py              queries about stacks that a pipeline deploys from a git repository
legacy_state_inference.py  fallbacks that infer a stack's current deploy and migration state the way version 0.6.0 did
migrated_data.py           the data that a migration can reach, and whether a newer version has migrated it
migrations.py              queries about a stack's data migrations: one-shot apps that must not be run twice
                           automatically
operation_conflicts.py     mutual exclusion between long-running operations, such as backups, deploys, restores and
                           drains
owned_objects.py           finds the objects that are deleted with a stack: those created by its deploys or by cloning
pauses.py                  the services that a user has stopped individually, which automatic deploys leave stopped
pipeline_queue.py          per-tenant concurrency limit for pipeline runs: decides which runs must queue behind others
previews.py                decides each pull request preview's next step, and derives its pipeline
rollback_targets.py        decides which deploys of a stack's history can be rolled back to
stack_deploys.py           lookups for a stack's deploys, and for the checkpoints, specs and settings that they refer to
stack_drift.py             drift detection: finds the changes made to a stack since its git commit was deployed
stack_history.py           merges a stack's deploys, restores, and builds without a deploy into one ordered history
stack_rendering.py         looks up a stack's stored source, the specs rendered from it, and any unapplied settings
stack_state.py             the current deploy of a stack, and the recorded results of its migrations
waiting_operations.py      lists and describes the long-running operations that are waiting for another operation
"""
