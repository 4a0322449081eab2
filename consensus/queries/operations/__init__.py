"""Queries about long-running operations, such as deploys, restores and reboots, and their mutual exclusion.

migrations.py           queries about a stack's data migrations: one-shot apps that must not be run twice automatically
operation_claims.py     computes claims: the volumes, apps and nodes that each long-running operation is currently using
operation_conflicts.py  mutual exclusion between long-running operations, such as backups, deploys, restores and drains
reboots.py              queries for rolling reboots: the current run, and how many volume copies are available
waiting_operations.py   lists and describes the long-running operations that are waiting for another operation
"""
