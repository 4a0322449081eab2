"""Reads the backups in a directory or a bucket without a daemon, for ``hivemind backup export``.

Nothing in a location is trusted. A further kind of recovery point is a subclass of `Point`, which `finding` returns.

location.py    the passphrase for the objects in a location, and the errors of reading them
point.py       what every kind of recovery point can do
finding.py     lists the recovery points of a location, and chooses one
volumes.py     archives of volumes, incremental backups and dumps
wal.py         a base backup of PostgreSQL with the WAL that follows it
stacks.py      the recovery point of a stack as the files of a compose project
compose.py     translates a stack's apps and jobs into a compose file
restic_script.py  the script that completes a project which restic has restored
images.py      built images and project folders
outputs.py     creates files and directories only once they are complete
"""
