"""Inspects and recovers the unreplicated files that a failover left on a volume's former writer.

unreplicated_changes     compares the retained copy with the snapshot that the failover promoted
shared_extents           checks whether two files share all their disk blocks
missing_file_merge       adds files to a volume that is in use, without replacing any
unreplicated_files       runs the comparisons, and lists, packs and recovers the files
"""
