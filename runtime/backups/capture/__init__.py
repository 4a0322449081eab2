"""Captures this node's volumes for a recovery point, in steps that the leader directs (`hivemind.backups`).

services.py  the steps, as calls between nodes
node.py      runs the steps of each backup in one task, until the cluster ends the backup
session.py   what each step does to the volumes
scan.py      what a directory holds, and whether it has changed
writers.py   freezes the containers that write to volumes
"""
