"""Data in containers' writable layers: detection, and transfer into volumes.

container_copy.py  fills a volume from the archive of a container's directory
data_detection.py  detects databases and upload directories among the files in a container's writable layer
layer_scans.py     scans the writable layers of this node's containers for data, for a status query or a deploy
site_archive.py    reads selected files of a stopped container, to hash them or to copy them into a volume
site_files.py      saves what a generated PHP site has written outside its volumes, before its container is removed
site_selection.py  selects the files of a PHP site's container that are saved
transfers.py       copies files from a stopped container's writable layer into the new volumes of its successor
"""
