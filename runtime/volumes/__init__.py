"""Named volumes on this node: mounting, copying, backups and replication.

archives/                 volume archives: compressed, optionally encrypted tar streams
backups/                  scheduled backups of this node's volumes, as file archives or database dumps
copying/                  copies and replaces directory trees
fence/                    fencing: blocks a volume writer's traffic when its lease expires, to prevent split brain
folders/                  volumes of type `folder`: read-only files that any node can mount
host_paths/               opens host paths safely, and replaces their contents
kept/                     inspects and recovers the unreplicated files that a failover left on a volume's former writer
layers/                   data in containers' writable layers: detection, and transfer into volumes
mirrors/                  replicates volumes to other nodes with btrfs snapshots
mounting/                 preparation of a container's mounts before it starts
pool/                     this node's storage pool: a btrfs file system in which each pooled volume is a subvolume
sharing/                  puts a volume's files into its project's folder on this node
sync/                     synchronisation of a client's folder into a volume
undo/                     retains a volume's data before an update, a dump restore or a folder sync changes it
file_access.py            lists, reads and writes individual files in a volume that containers may be using
copy_reconciler.py        syncs the cluster's records of volume copies with this node's engine, and deletes discarded
                          copies
data.py                   operations on the data of this node's volumes: measuring usage, backup, restore, copy and file
                          access
disk_errors.py            translates disk and archive errors into volume errors
freezer.py                briefly freezes containers through the cgroup freezer
gateway.py                accesses volume data on any node: directly on this node, and through peer services on others
inventory.py              compares this node's engine volumes with the cluster's records of volume copies
pool_moves.py             moves volumes with existing data into this node's storage pool
results.py                result types and errors for operations on volume data, on this node or through the volume
                          gateway
sizes.py                  measures the size of volume data
free_space.py             measures the free space of the volumes that this node's containers write to
thread_streams.py         adapters that pass byte streams between the event loop and worker threads
"""
