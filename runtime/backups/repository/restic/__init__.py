"""Stores volumes and dumps in restic's repository format 2, with one restic repository per stack and cluster.

crypto             encrypts blobs and files, and writes key files
packs              the formats of pack files and index files
trees              the format of directories
snapshot_metadata  the time, host, paths and tags of snapshots
store              the objects of one restic repository
index              the location of each blob, in a temporary database
index_cache        caches the index on the node between operations
object_listing     lists the objects, and loads the index files
blobs              reads, checks and copies blobs
directory_writer   converts a directory into blobs
compose_project    converts a compose project into blobs
backup             stores volumes and dumps
snapshot_reader    reads a snapshot in order, as entries, a tar or a dump
restoring          writes a snapshot to a directory, and can resume that
lost_blobs         finds the snapshots that have lost blobs
pruning            deletes the data that no recovery point needs

Backups and prunes can run concurrently. Neither a lock nor a clock could protect the data, because a former leader can
resume its prune at any time. Instead, each side writes before it reads:

- A prune *marks* a pack, and then lists the snapshots and manifests. It deletes the pack only if every blob that they
  need has a copy in an unmarked pack. A mark is never withdrawn.
- A backup writes its snapshot, and then lists the marks. It succeeds only if each of its blobs is in an unmarked pack.

The prune therefore sees the backup's snapshot, or the backup sees the prune's mark, or both. Damaged packs are marked
too, so the next backup replaces their blobs. A backup never deletes or overwrites anything that is intact.
"""
