"""Synchronisation of a client's folder into a volume.

folder_entries.py      builds the `Entry` that describes a file when a client's folder is synced to a volume
folder_plan.py         plans the sync of a client's folder to the volume that was created from it
database_sync_plan.py  plans how a folder sync treats each edited store, such as a database, as a single unit
database_detection.py  detects stores: groups of files that are valid only together, such as a database and its WAL
folder_sync.py         syncs the edits in a client's folder to a volume that containers may be using
folder_undo.py         records the changes that a folder sync makes to a volume, and rolls them back
open_files.py          checks whether any process on this machine has a file open for writing
last_sync_record.py    stores the record of the last sync of a client's folder to a volume, alongside the volume's data
"""
