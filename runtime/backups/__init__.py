"""Backups of whole stacks, called recovery points.

registry_images.py    copies the cluster's own images to and from a backup repository, and prunes all images there
engine_images.py      backs up images from this node's container engine, and loads them back
image_archives.py     converts between an engine's image archives and a repository's blobs
repository/           the encrypted repository of recovery points
clusters/             the clusters that have written to a repository, and their saved states
completeness/         decides whether a repository has everything in its newest inventories
repository_opener.py  opens repositories with the cluster's keys
repository_archive.py
                      a database's WAL archive in the repository
integrity_checks.py   checks the integrity of a stack's recovery points, and summarizes the result
capture/              captures this node's volumes for a recovery point
restore/              restores volumes to this node
"""
