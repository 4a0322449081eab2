"""Backup stores: named objects in a directory or an S3 bucket.

Scheduled volume backups, WAL archives and the backup repository are all kept in stores.

store               the interface of backup stores, and their errors
directory_store     the store in a directory of this node
s3_store            the store in an S3 bucket
s3_address_pinning  makes botocore connect only to validated addresses
retries             the retry policy for a store's transient errors
location            a directory or an S3 prefix, whose subfolders are stores
"""
