"""Saves a stack's objects in recovery points (stack backups), and restores them. See `consensus.model.restore`.

objects.py               collects a namespace's objects; contents.py: adds its secrets
saved_deploy_state.py    saves the stack's current deploy and the state of its migrations
submission.py            reads a recovery point, runs admission for its restore, and records the restore
selected_volumes.py      restores only some volumes of a recovery point
recovery_sources.py      finds the replicas, kept copies and backups of lost data; recovery_plan.py: chooses the newest
image_overrides.py       overrides the images that a recovery point saved
host_paths.py            plans which host paths a restore replaces, and which files excluded from backups it keeps
shared_folders.py        leaves or replaces a folder that was a local volume at the recovery point
advance_warnings.py      warns if the restored stack would be unable to start
default_point_checks.py  safety checks when the newest recovery point is chosen by default
misplaced_data.py        repairs saved databases that were writing outside their volumes
stack_replacement.py     converts saved contents to operations and commits them; secret_and_config_values.py: the same
                         for secrets and config files
settings.py              saves and restores a stack's settings, including the variables of a git stack
data_rollback.py         the restore that undoes a deploy together with its migration
cloning.py               restores a stack into an isolated namespace
request_identity.py      the request identities under which the leader executes restores
"""
