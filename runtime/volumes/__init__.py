"""Named volumes on this node.

mounts       pure: maps a container's mounts to those of the engine, and the cluster's volumes to the engine's options
scratch      pure: the engine's volumes for scratch directories; `scratch_keeper` creates and removes them
anonymous    gets the volumes for images' `VOLUME` paths and anonymous volumes, and adopts those of older containers
engine_copy  copies one volume of the engine into another
transfers    moves a stopped container's own files into its successor's new volumes; `container_copy` writes them
layer_scans  looks for databases and uploads in containers' own layers; `layer_rules` recognises them by name
ownership    makes the volumes that were added to a stack's service writable for its user
container_files  prepares what a container finds in its file system
host_paths   reports which of the paths that containers mount exist on this node
provider     finds and checks the engine's volume that a container mounts, and creates it for new volumes only
cleaner      reports this node's copies of volumes, and removes the discarded ones; `sizes` measures kept ones
space        measures the free space of the volumes in use
inventory    pure: compares the engine's volumes with the cluster's records
uses         keeps a volume's data from being replaced while a container uses it
turns        makes a container wait for others that write to the same volume
data         usage, backup, restore and copy of this node's volumes; `results` has their values and errors
browsing     lists, reads and writes single files of a volume
update_snapshots  takes the snapshots that are due before an updated app starts, or its pre hook
undo_copies  copies a volume in use before a dump or a deploy changes it
pool_moves   moves volumes that have data into the storage pool
folder_plan  pure: which edits of a client's folder go to its volume; `folder_sync` copies them
folder_stores  pure: recognises databases among those files; `folder_store_plan` decides about each as a whole
folder_guard stops or freezes a volume's writers for such a sync; `open_files` tells whether they have a file open
folder_undo  keeps the files that a sync replaces, and reverts it
folder_entries  describes a file for such a sync
sync_base    stores the record of a folder's last sync
thread_streams  streams between the event loop and worker threads
directories  replaces a volume's directory atomically
tree_copy    copies a directory that containers change, and brings the copy up to date
archive      packs a directory into a compressed tar, and unpacks it; `sealing` encrypts archives with a passphrase
key_derivation  derives the keys of passphrases, one at a time in a child process, and remembers them
tar_writer   writes the tar of an archive; `tar_reader` unpacks it; `file_headers` speeds up both for ordinary files
attributes   extended attributes of files
disk_errors  raises the errors of disks and archives as those of a volume
folders/     read-only files that any node can mount
fence/       stops the traffic of a writer that has lost its lease
backups/     scheduled backups
pool/        the storage pool: volumes with snapshots and size limits
mirrors/     volume replication to other nodes
kept/        the files that a failover has left on the former writer
gateway      access to volumes on any node
"""
