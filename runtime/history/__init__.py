"""Recent CPU, memory and network usage of this node and its containers.

sampler      samples them, and keeps the history in a file
counters     what a container has used, from the files of the kernel; `process_trees`: from those of its processes
host         the same for the machine
store        pure: the samples in memory, and their means over intervals
series       pure: the samples of one container
usage        pure: queries for the history, and their results
"""
