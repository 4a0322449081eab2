"""Commands that run, check and repair a node.

admin.py     ``hivemind admin …``: the group for cluster settings, backups and recovery
config.py    ``hivemind admin config …``: cluster-wide settings
daemon.py    ``hivemind daemon``: runs a node, with a flag for each setting in `hivemind.settings`
doctor.py    ``hivemind doctor``: checks whether this machine can run a node
files.py     ``hivemind admin backup | recover | inspect | ca``: commands for backup files and data directories
linux.py     rejects node-only commands on macOS and Windows
password.py  ``hivemind admin reset-password``
repairs.py   ``hivemind admin skip-entry | drop-row | renew | readmit``: repairs for a node that does not start
restore.py   ``hivemind admin restore``; wait_restored.py: ``hivemind admin wait-restored``
service.py   ``hivemind admin install-service`` and ``uninstall-service``: the daemon's systemd service
unfence.py   ``hivemind admin unfence``: lets a node's replicated volumes serve while the cluster has no leader
"""
