"""Backup and restore of the host paths (bind mounts) that stacks include in their backups.

safe_access     opens a host path without following links that a container or an ordinary user could have made
content_swap    replaces the contents of a host path, and keeps the previous contents
restores        downloads and applies the host paths that restores have assigned to this node
"""
