"""Monitors this node's machine, and reports its state to the cluster.

resource_sampler      samples CPU, memory and disk usage for gossip and a short history; `resource_sample`: one sample
disks                 detects full disks
image_space           computes how much of a disk images must leave free
oom_kills             detects processes killed because the node, or all containers together, ran out of memory
devices               finds GPUs and other devices in CDI files
time_service          checks whether a time service synchronises this machine's clock
conditions            the node's current problems, such as a full disk or an unavailable engine
former_node_cleanup   removes the containers left by earlier nodes on this machine
node_record_reporter  keeps the cluster's record of this node up to date
"""
