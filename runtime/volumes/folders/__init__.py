"""Volumes of type `folder`: read-only files that any node can mount.

store   keeps the files as an image of the cluster's registry, and so on two nodes
copies  unpacks them into volumes of this node's engine, and removes those that no container uses
"""
