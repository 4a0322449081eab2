"""Decides whether a backup repository is complete: it is if everything in its newest inventories is readable.

Verification, disaster recovery and the leader's periodic check share this rule. `repository.inventories` stores the
inventories.

check.py       finds what a repository lacks of an inventory, and the newest inventory that is complete
listed_wal.py  summarizes WAL archives for an inventory, and compares them with it
"""
