"""Commands that back up and restore whole stacks.

backup.py   the group ``hivemind backup``
export.py   ``hivemind backup export``
options.py  the flags for a location, its passphrase and a recovery point
"""
