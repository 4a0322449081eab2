"""Access to the host paths (bind mounts) that are backed up, restored or filled from a volume.

safe_access   opens a host path without following links that a container or an ordinary user could have made
content_swap  replaces the contents of a host path, and keeps the previous contents
"""
