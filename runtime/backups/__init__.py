"""Backups of whole stacks.

images.py     copies the cluster's own images to and from a repository, and prunes all images there
engine_images.py    stores the images of this node's engine, and loads them
image_archives.py   converts between an engine's image archives and a repository's blobs
repository/   the encrypted repository of recovery points
clusters/     the clusters of a repository, and their saved states
opening.py   opens repositories with the cluster's keys
checks.py    checks a stack's recovery points for the recorded status
capture/     captures this node's volumes for a recovery point
host_paths/  opens and restores the host paths that stacks include
restore/     restores volumes to this node
"""
