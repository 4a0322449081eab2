"""The files that a failover has left on the former writer.

changes     compares a kept copy with the snapshot that took over
extents     tells whether two files share all their blocks
merging     adds files to a volume that is in use, without replacing any
node        runs the comparisons, and lists, packs and recovers the files
"""
