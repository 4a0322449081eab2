"""Plans a stack's return to the objects that a checkpoint, an earlier deploy or a recovery point saved.

restoring.py           plans the changes
job_mount_versions.py  the secret and config versions of scheduled jobs in a rollback
"""
