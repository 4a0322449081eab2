"""Scheduled backups of this node's volumes.

runner            runs the backups that the cluster has assigned to this node, and reports their results
volume_backups    makes, lists and restores backups
names             pure: the names of backups, and which backups have expired
store             the interface of backup stores; `directory_store` and `s3_store` implement it
s3_addresses      makes botocore connect only to addresses that were checked
"""
