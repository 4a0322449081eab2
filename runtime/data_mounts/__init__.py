"""Provides secrets and configs to the containers on this node.

Their files are kept in memory, in one folder per task, which is mounted into the task's containers. They are written
before each start, because the folder does not survive a reboot. Only the copies of writable configs are on disk.

plan           pure: the files, variables and mounts of one container
memory_folder  the in-memory file system
files          writes the files of a container
written_files  keeps the copies of writable config files on disk
placeholders   stands in for the missing files of a stopped container, so that the engine can read its other files
delivery       decrypts the values and writes them before a start, updates them to new versions, and removes them
"""
