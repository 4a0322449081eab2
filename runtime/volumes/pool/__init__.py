"""This node's storage pool: a btrfs file system in which each pooled volume is a subvolume.

btrfs        manages subvolumes and snapshots through the kernel's ioctls
quotas       size limits of subvolumes
loop_device  attaches a file to exactly one loop device
image_file   creates, mounts and grows the image file that holds the pool if the disk is not btrfs
growth       pure: decides how large the image file should be
balance      reclaims half-empty btrfs chunks when the image file cannot grow
scrub        verifies all checksums, and reads the error counters
damage       finds the unreadable files of a subvolume
location     locates the pool's directory, which a setting may put on another disk
support      checks whether this machine can have a pool that its engine can access
pool         opens the pool on first use, and keeps free space in it
volumes      the volumes in the pool, and the engine volumes that point to them
report       reports to the cluster whether this node can have a pool
"""
