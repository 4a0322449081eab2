"""Secrets and configs in the containers of this node.

Their files are in memory, in a folder for each task, which is mounted into its containers. They are written before each
start, because the folder is gone after a restart of the machine.

plan           pure: the files, variables and mounts of one container
memory_folder  the file system in memory
files          writes the files of a container
delivery       decrypts the values and writes them before a start, replaces them with new versions, and removes them
"""
