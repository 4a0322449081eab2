"""Format CLI output that needs more than a table.

log_lines.py      interleaves the lines of several logs
mounts.py         formats the locations of mounts
replication.py    formats the replication status of volumes
"""
