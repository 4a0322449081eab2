"""Manages named volumes on this node. "The engine" is the container engine, such as Docker.

mounts       pure: translates container mounts and cluster volumes into the engine's mounts and options
scratch      pure: the engine volumes for scratch directories; `scratch_keeper` creates and removes them
anonymous    allocates anonymous volumes, including for images' `VOLUME` paths, and adopts those of older containers
engine_copy  copies one engine volume into another
transfers    moves a stopped container's files into its successor's new volumes; `container_copy` writes them
layer_scans  scans containers' writable layers for databases and uploads; `layer_rules` recognises them by name
ownership    makes volumes that were added to a stack's service writable by the service's user
container_files  prepares a container's mounted directories before it is created and started
host_paths   reports which bind-mounted host paths exist on this node
provider     finds and validates the engine volume for a mount, and creates it only if the volume is new
cleaner      reports this node's volume copies and removes discarded ones; `sizes` measures retained copies
space        measures the free space of the volumes in use
inventory    pure: compares the engine's volumes with the cluster's records
uses         prevents a volume's data from being replaced while a container uses it
turns        makes a container wait for other writers of the same volume
data         usage, backup, restore and copy of this node's volumes; `results` defines their results and errors
browsing     lists, reads and writes individual files in a volume
update_snapshots  takes any required snapshots before an updated app or its pre hook starts
undo_copies  copies a volume that is in use before a dump or a deploy changes it
pool_moves   moves volumes with existing data into the storage pool
folder_plan  pure: plans the sync of a client's folder to its volume; `folder_sync` copies the changes
folder_stores  pure: recognises databases among the synced files; `folder_store_plan` treats each as a unit
folder_guard stops or freezes a volume's writers during a folder sync; `open_files` checks which files they have open
folder_undo  saves the files that a folder sync replaces, and rolls the sync back
folder_entries  describes a file for a folder sync
sync_base    stores the record of a folder's last sync
thread_streams  streams data between the event loop and worker threads
directories  replaces a volume's directory atomically
tree_copy    copies a directory while containers modify it, and then updates the copy
archive      packs and unpacks compressed tar archives; `sealing` encrypts them with a passphrase
key_derivation  derives keys from passphrases, one at a time in a child process, and caches them
tar_writer   writes an archive's tar stream; `tar_reader` unpacks it; `file_headers` is a fast path for regular files
attributes   extended file attributes
disk_errors  translates disk and archive errors into volume errors
folders/     read-only files that any node can mount
fence/       blocks the traffic of a writer that has lost its lease
backups/     scheduled backups
pool/        the storage pool: volumes with snapshots and size limits
mirrors/     volume replication to other nodes
kept/        files retained on the former writer after a failover
gateway      access to volumes on any node
"""
