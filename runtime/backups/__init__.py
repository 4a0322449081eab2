"""Backups of whole stacks.

images.py     copies the cluster's own images to and from a repository
repository/   the encrypted repository of recovery points
"""
