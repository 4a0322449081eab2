"""Adapts rendered objects to the place where they are deployed: a clone, a preview or the cluster.

clone_isolation.py       the restrictions on a clone of a stack
previews.py              adapts a stack's files for a pull request preview
free_ports.py            assigns the node ports that a file leaves unspecified
mount_downgrade.py       adapts mounts for a cluster that has nodes of an older version
networking_downgrade.py  adapts service names to clusters that cannot give them stable addresses
"""
