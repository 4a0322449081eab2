"""Queries about backups, restores, clones and undo copies.

backup_checks.py           summarizes the stored results of backup integrity checks, for both the API and alerts
backup_images.py           the container images that a stack backup needs or lacks, with advice for missing ones
clones.py                  queries about stack clones and restore tests, which restore a backup into a separate
                           namespace
data_protection.py         determines whether apps' node-local data is protected by replication, backups, both or
                           neither
database_dumps.py          database dumps: which container runs a backup schedule's commands, and whether it is allowed
deploy_recovery_points.py  deploy recovery points: the local volume snapshots taken before a deploy starts new code
host_path_backups.py       finds the node that holds each host path of a stack, and whether backups may read that path
lost_data.py               finds lost volumes and host paths, and words the advice that leads to their recovery
outdated_folders.py        finds project folders that were restored from before the stack's last deploy of files
recovery_constraints.py    finds the constraints that keep apps off the node for their recovered data
recovery_options.py        chooses the best way to recover a volume's data from its backups, and describes what would be
                           lost
restore_test_budget.py     divides the monthly download budget for scheduled restore tests among the stacks
restore_undo.py            whether and how a stack restore can be undone
restores.py                stack restores: which containers they keep stopped, and what they replace
stack_backups.py           the cluster's backup policy: what it covers, when each stack is due, and what has no backup
undo_copies.py             retention of the volume copies that are kept so that a user can undo a restore or a deploy
wal_archives.py            where a managed database archives its WAL, and whether its options allow replication slots
"""
