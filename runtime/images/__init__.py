"""Manages the container images on this node.

image_pulls           gets images onto this node, and shares each pull among all tasks that need the image
temporary_image_tags  stops containers from getting the wrong image while a build has temporarily moved a tag
usage_records         records on disk which images Hivemind pulled, and when each was last used
needed_images         determines which images are needed by containers, jobs and retained app revisions (no I/O)
shared_layers         computes the disk space that removing images frees (no I/O)
garbage_collector     garbage-collects unused images, by age and by free disk space
rpc_services          `NodeImages`: lists, pulls and removes this node's images on behalf of users
peer_images           fetches an image from another node when its registry no longer has it
results               the result types and errors of these operations
"""
