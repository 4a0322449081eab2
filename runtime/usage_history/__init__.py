"""Recent CPU, memory and network usage of this node and its containers.

sampler             samples the usage, and saves the history in a file
container_counters  reads a container's usage counters from its cgroup, or sums them over its processes
host_counters       reads the usage counters of the whole machine
store               keeps the samples in memory, and averages them over intervals (no I/O)
series              the samples of one container (no I/O)
usage               queries of the history, and their results (no I/O)
"""
