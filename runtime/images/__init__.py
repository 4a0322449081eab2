"""Manages the container images on this node.

records   records on disk which images Hivemind pulled, and when each was last used
needs     determines which images are needed by containers, jobs and retained app revisions (no I/O)
layers    computes the disk space that removing images frees (no I/O)
cleaner   garbage-collects unused images, by age and by free disk space
node      `NodeImages`: lists, pulls and removes this node's images on behalf of users
peer_images  fetches an image from another node when its registry no longer has it
results   the result types and errors of these operations
"""
