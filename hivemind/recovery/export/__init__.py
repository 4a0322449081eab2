"""Read the backups in a directory or a bucket without a daemon, for ``hivemind backup export``.

Everything in the backup location is untrusted. To add a kind of recovery point, subclass `Point` and return it from
`point_selection`.

unlocking.py         finds the right passphrase for a location's objects, and translates read errors
exportable_point.py  the interface that all kinds of recovery point implement
point_selection.py   lists the recovery points in a location, and chooses one
cluster_check.py     decides whether a repository passes verification
volumes.py           exports volume archives, incremental backups and database dumps
wal.py               exports a PostgreSQL base backup with the WAL that follows it
stacks.py            exports a stack's recovery point as a compose project
compose.py           translates a stack's apps and jobs into a compose file
restic_script.py     generates the script that completes a project restored with restic
images.py            exports built images and project folders
output_files.py      creates output files and directories atomically
"""
