"""Volumes of type `folder`: read-only files that any node can mount.

store   stores the files as an image in the cluster's registry, which keeps them on two nodes
copies  unpacks the files into this node's engine volumes, and removes those that no container uses
"""
