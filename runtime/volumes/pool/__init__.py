"""This node's storage pool: a btrfs file system in which each pooled volume is a subvolume.

btrfs    subvolumes and snapshots, by the kernel's ioctls
quotas   size limits of subvolumes
loop     attaches a file to a loop device, and never to two
image    creates, mounts and grows the file that holds the pool where the disk is not btrfs
growth   pure: how large that file should be
balance  reclaims half-empty chunks when the file cannot grow
scrub    verifies all checksums, and reads the error counters
damage   finds the unreadable files of a subvolume
place    the pool's directory, which a setting may put on another disk
support  whether this machine can have a pool that its engine sees
pool     opens the pool at its first use, and keeps free space in it
volumes  the volumes in the pool, and the engine's volumes that lead to them
report   tells the cluster whether this node can have a pool
"""
