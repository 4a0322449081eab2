"""The encrypted backup repository, which holds recovery points (stack backups).

It uses the stores and formats of `runtime.volumes.backups`. Each incarnation of a cluster (a disaster recovery creates
a new one) writes and prunes only its own folder, so clusters need no locks.

repository             the main interface to this package
key_file               the repository's random key, encrypted with the passphrase
key_markers            refuses a cluster's folder that has objects of two keys
reuse_check            authenticates a stored image layer or WAL object before a backup relies on it
encrypted_store        a folder whose objects are encrypted, and bound to their paths
manifests              lists, reads and writes the manifests of recovery points
pin_markers            the markers that pin and unpin recovery points
restic/                volumes and dumps, in restic's format
restic_stores          the restic repositories of all stacks, and their key files
legacy_file_backups    the backup format for volumes below feature level 7
image_blobs            image blobs, split into parts of bounded size
wal_base_backups       the WAL archive folder, and which recovery points are its base backups
object_names           the names of image blobs, cluster states and base backups
inventories            the numbered lists of what each cluster retains
stack_objects          lists a stack's objects, including tombstones and orphans
pruning                deletes expired recovery points and their data
integrity_check        finds damaged recovery points
integrity_check_cache  limits full walks over all directory trees to one a day
integrity_findings     the damaged points and orphaned data that an integrity check reports
damage_or_outage       distinguishes an unreadable object from a store that is down
errors                 the repository's exceptions
"""
