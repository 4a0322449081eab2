"""The encrypted repository of recovery points. It uses the stores and formats of `runtime.volumes.backups`.

Each incarnation of a cluster writes and prunes only its own folder, so the repository needs no locks.

repository     the interface for everything else
key_file       the repository's random key, encrypted with the passphrase
sealed_store   a folder whose objects are encrypted, and bound to their paths
manifests      lists, reads and writes the manifests of recovery points
files          incremental backups of a directory
names          the names of image blobs and base backups
errors         what can be wrong with a repository
"""
