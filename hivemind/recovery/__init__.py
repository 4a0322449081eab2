"""Back up, restore and repair a cluster's replicated state.

offline.py                    inspects and backs up a stopped node, or makes it the only voter
repairs.py                    removes an entry from a stopped node's Raft log, or a row from its state
backup_file.py                reads and summarises a backup file
restore_from_state_backup.py  creates a new cluster from a backup
export/                       lists, verifies and extracts volume backups
missing_resources.py          lists what is missing after a restore or a recovery, and the commands that bring it back

Disaster recovery of a whole cluster from a backup repository:

portable_settings.py         the daemon settings that are saved with the state
project_snapshot.py          stores a recovery point's compose project, so that restic alone can restore it
state_backups.py             uploads states and images; user_changes.py: detects the changes that need an upload
damaged_stacks.py            finds the point to restore instead of a damaged one
cluster_restore_plan.py      chooses the state and the recovery points; initial_state.py: turns them into stack restores
repository_pruning.py        prunes a repository from outside its cluster
unused_node.py               replaces the empty cluster of a fresh installation
lost_images.py               reloads images that no node has any more
cluster_restore_progress.py  reports the progress of the restore
"""
