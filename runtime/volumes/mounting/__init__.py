"""Preparation of a container's mounts before it starts.

anonymous.py          allocates cluster-managed anonymous volumes for this node's containers
mount_directories.py  prepares a container's mounted directories, before it is created and before each start
host_paths.py         reports to the scheduler which bind-mounted host paths exist on this node
path_kinds.py         finds out whether a host path has files, is empty, or is a socket or a network file system
engine_mounts.py      translates container mounts and cluster volumes into the engine's mounts and volume options
mount_points.py       creates the mount points inside read-only mounts, which the engine cannot
ownership.py          makes the volumes that a user has added to a stack's service writable for the service's user
provider.py           maps the cluster's volumes to the container engine's volumes on this node
scratch.py            computes the engine volumes and mounts for a replica's scratch directories
scratch_manager.py    creates the engine volumes for scratch directories, and removes them after their replica has ended
usage_tracker.py      prevents a volume's data from being replaced while a container uses it
writer_lock.py        makes a container wait to start while another container still writes to the same volume
"""
