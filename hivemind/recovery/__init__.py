"""A cluster's state outside a running daemon.

offline.py    describes and backs up a stopped node, or makes it lead alone
repairs.py    takes an entry out of a stopped node's log, or a row out of its state
backup_file.py  reads and describes a backup
restoring.py  begins a new cluster with a backup
export/       lists, verifies and extracts the backups of volumes
lacks.py      lists what is missing after a restore or a recovery, and the commands that bring it back
"""
