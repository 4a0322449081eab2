"""Scheduled backups of this node's volumes.

runner            runs the backups that the cluster has assigned to this node, and reports their results
volume_backups    makes, lists and restores backups
dumps             runs the commands that make and load dumps in containers
dump_restores     checks stored dumps, and loads them
commands          the command lines of dumps, with the scripts in `presets/`
dump_format       compresses and marks the output of a command
names             pure: the names of backups, and which backups have expired
store             the interface of backup stores; `directory_store` and `s3_store` implement it
s3_addresses      makes botocore connect only to addresses that were checked
"""
