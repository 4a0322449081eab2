"""Inspects and recovers the unreplicated files that a failover left on a volume's former writer.

changes     compares the retained copy with the snapshot that the failover promoted
extents     checks whether two files share all their disk blocks
merging     adds files to a volume that is in use, without replacing any
node        runs the comparisons, and lists, packs and recovers the files
"""
