"""Local copies of volume data: snapshots before updates, undo copies and moves into the storage pool.

engine_volume_copy.py  copies the files of one container engine volume into another
pool_moves.py          moves volumes with existing data into this node's btrfs storage pool
tree_copy.py           copies a directory tree, and updates the copy incrementally in later passes, like rsync
undo_copies.py         makes the copies for `volume undo`, before a dump restore or a folder sync changes a volume in
                       use
update_snapshots.py    takes the required snapshots before an updated app or stack starts a container or `pre` hook
"""
