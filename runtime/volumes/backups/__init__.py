"""Scheduled backups of this node's volumes.

runner            runs this node's backups and verifications, and reports their results
slots             limits how many of them, and how many restores, run at a time
volume_backups    makes, lists, verifies and restores backups
dumps             runs the commands that make and load dumps in containers
dump_restores     checks stored dumps, and loads them
dump_contents     finds out what a dump of MySQL has
commands          the command lines of dumps, with the scripts in `presets/`
dump_format       compresses and marks the output of a command
increments        stores and reads incremental backups; `increment_format` writes them, and rebuilds their tar
stored_pieces     encrypts and decrypts what is stored
names             pure: the names of backups, and which backups have expired
store             the interface of backup stores; `directory_store` and `s3_store` implement it
retries           how long the transient errors of a store are retried
location          a directory or a prefix in S3, whose folders are stores
s3_addresses      makes botocore connect only to addresses that were checked
"""
