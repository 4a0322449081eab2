"""This node's storage pool: a btrfs file system in which each pooled volume is a subvolume.

btrfs    subvolumes and snapshots, by the kernel's ioctls
loop     attaches a file to a loop device, and never to two
image    creates, mounts and grows the file that holds the pool where the disk is not btrfs
growth   pure: how large that file should be
pool     opens the pool at its first use, and keeps free space in it
"""
