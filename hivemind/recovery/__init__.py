"""Backs up, restores and repairs a cluster's state.

offline.py    describes and backs up a stopped node, or makes it the only voter
repairs.py    removes an entry from a stopped node's log, or a row from its state
backup_file.py  reads and describes a backup
restoring.py  creates a new cluster from a backup
export/       lists, verifies and extracts the backups of volumes
lacks.py      lists what is missing after a restore or a recovery, and the commands that bring it back

The whole cluster in a backup repository:

portable_settings.py  the daemon settings in a saved state
project_snapshot.py  stores the compose project of a recovery point for restic
state_backups.py      uploads states and images; declared.py, pure: which changes need an upload
cluster_plan.py       chooses the state and the recovery points; first_state.py, pure: turns them into restores
pruning.py            prunes a repository from outside its cluster
unused_node.py        replaces the empty cluster of a plain install
lost_images.py        reloads the images that no node holds
progress.py           reports the progress of the restore
"""
