"""Queries about the project folders that stacks mount, and the volumes that hold their files.

folder_owners.py  decides which stack has the live files of a folder that several were deployed from
folder_shares.py  decides whether a volume can be replaced by the folder that it was made from
source_homes.py   finds the volumes that are homes of mounted sources
split_sources.py  finds mounts that should show the same files, but whose data is in different volumes
"""
