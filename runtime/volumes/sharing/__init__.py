"""Puts a volume's files into the folder on this node that the volume was made from, so that projects can share it.

folder_merge  merges the unpacked files of a volume into a folder, and sets aside those that conflict
service       the peer services that check the folder, and fetch and merge the files
"""
