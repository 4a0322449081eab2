"""Commands that back up and restore whole stacks.

backup.py   the group ``hivemind backup``
policy.py   ``init``, ``set``, ``passphrase`` and ``disable``
points.py   ``run``, ``ls`` and ``rm``
status.py   ``status``
restore.py  ``restore``, ``undo`` and ``restores``
clones.py   ``verify``, ``stack clone`` and ``stack rollback --with-data``
export.py   ``hivemind backup export``
prune.py    ``hivemind backup prune``
options.py  the flags for a location, its passphrase and a recovery point
"""
