"""The host paths that stacks include in their backups.

access     opens a host path, through no link that a container or an ordinary user may have made
exchange   replaces the contents of a host path, and keeps the previous ones
restores   downloads and applies the host paths that restores have placed on this node
"""
