"""Volumes and dumps in restic's repository format 2, with one restic repository for each stack and incarnation.

crypto      encrypts blobs and files, and writes key files
packs       the formats of packs and of index files
trees       the format of directories
labels      the time, host, paths and tags of snapshots
store       the objects of one restic repository
index       where each blob is, in a temporary database
index_cache keeps the index on the node between operations
catalog     lists the objects, and loads the index files
blobs       reads, checks and copies blobs
walk        turns a directory into blobs
project     turns a compose project into blobs
backup      stores volumes and dumps
reading     reads a snapshot in order, as entries, a tar or a dump
restoring   writes a snapshot to a directory, and resumes that
losses      finds the snapshots that have lost blobs
pruning     deletes what no recovery point needs

No lock or clock protects the data, because a former leader can resume its prune at any time. Instead, each side writes
before it looks:

- A prune *marks* a pack, and then lists the snapshots and manifests. It deletes the pack only if each blob that they
  need has a copy in a pack that is not marked. A mark is never withdrawn.
- A backup writes its snapshot, and then lists the marks. It succeeds only if each of its blobs is in a pack that is not
  marked.

So at least one of the two sees the other. Damaged packs are marked too, so the next backup replaces their blobs.
A backup neither deletes nor overwrites anything that is intact.
"""
