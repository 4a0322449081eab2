"""Measures this node, and reports its state to the cluster.

vitals       samples CPU, memory and disk use every few seconds, for gossip and a short history; `node_vitals`: a sample
disks        detects full disks
oom_kills    detects processes that were killed because the node, or all containers together, lacked memory
devices      finds GPUs and other devices in CDI files
time_service whether a time service sets this machine's clock
conditions   the node's current problems, such as a full disk or an unavailable engine
former_nodes removes the containers that earlier nodes of this machine have left
reporter     keeps the cluster's record of this node up to date
"""
