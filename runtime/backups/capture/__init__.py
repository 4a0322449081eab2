"""Captures this node's volumes for a stack backup, in steps that the leader directs (`hivemind.backups`).

rpcs.py            the steps, as RPCs between nodes
rpc_handlers.py    runs the steps of each backup in one trio task, until the cluster ends the backup
session.py         implements each step on the volumes
directory_scan.py  scans a directory for its size, database files and changes
writer_freeze.py   freezes the containers that write to volumes
"""
