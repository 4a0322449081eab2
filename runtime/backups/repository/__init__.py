"""The encrypted repository of recovery points. It uses the stores and formats of `runtime.volumes.backups`.

Each incarnation of a cluster writes and prunes only its own folder, so clusters need no locks.

repository     the interface for everything else
key_file       the repository's random key, encrypted with the passphrase
sealed_store   a folder whose objects are encrypted, and bound to their paths
manifests      lists, reads and writes the manifests of recovery points
pins           the markers that pin and unpin recovery points
restic/        volumes and dumps, in restic's format
snapshots      the restic repositories of all stacks, and their key files
files          the format of volumes below feature level 7
image_blobs    the blobs of images, in parts of bounded size
wal            the folder of WAL, and which recovery points are its base backups
names          the names of image blobs and base backups
inventory      lists a stack's objects; tombstones and orphans
expiry         deletes expired recovery points and their data
survey         finds damaged recovery points
last_check     limits walks over all trees to one a day
findings       the damaged points and the orphaned data that a survey reports
unreadable     distinguishes an unreadable object from a store that is down
errors         what can be wrong with a repository
"""
