"""Copies and replaces directory trees on this node.

tree_copy              copies a directory tree, and updates the copy incrementally in later passes, like rsync
directory_replacement  replaces the contents of a volume's directory atomically
engine_volume_copy     copies the files of one container engine volume into another
excluded_files         carries the live files that backups exclude over into the restored data
"""
