"""The encrypted backup repository, which holds recovery points (stack backups).

It uses the stores and formats of `runtime.volumes.backups`. Each incarnation of a cluster (a disaster recovery creates
a new one) writes and prunes only its own folder, so clusters need no locks.

repository     the main interface to this package
key_file       the repository's random key, encrypted with the passphrase
sealed_store   a folder whose objects are encrypted, and bound to their paths
manifests      lists, reads and writes the manifests of recovery points
pins           the markers that pin and unpin recovery points
restic/        volumes and dumps, in restic's format
snapshots      the restic repositories of all stacks, and their key files
files          the backup format for volumes below feature level 7
image_blobs    image blobs, split into parts of bounded size
wal            the WAL archive folder, and which recovery points are its base backups
names          the names of image blobs and base backups
inventory      lists a stack's objects, including tombstones and orphans
expiry         deletes expired recovery points and their data
integrity_check  finds damaged recovery points
last_check     limits full walks over all directory trees to one a day
findings       the damaged points and orphaned data that an integrity check reports
unreadable     distinguishes an unreadable object from a store that is down
errors         the repository's exceptions
"""
