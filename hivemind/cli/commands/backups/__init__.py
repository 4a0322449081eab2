"""Commands that back up and restore whole stacks.

backup.py   the ``hivemind backup`` command group
policy.py   ``backup init``, ``set``, ``passphrase`` and ``disable``: configure the backup policy
points.py   ``backup run``, ``ls`` and ``rm``: create, list and delete recovery points
status.py   ``backup status``: shows the state of each stack's backups
restore.py  ``backup restore``, ``undo`` and ``restores``: restore a stack, undo a restore, list restores
clones.py   ``backup verify``, ``stack clone`` and ``stack rollback --with-data``
export.py   ``backup export``: lists, verifies and extracts backups without a daemon
prune.py    ``backup prune``: deletes expired recovery points
"""
