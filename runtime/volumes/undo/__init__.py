"""Retains a volume's data before an operation changes it, so that the operation can be reverted.

undo_copies       makes the copies for `volume undo`, before a dump restore or a folder sync changes a volume in use
folder_guard      protects a volume that is in use during a folder sync, and while a sync is undone
update_snapshots  takes the required snapshots before an updated app or stack starts a container or `pre` hook
"""
