"""Commands for databases.

database.py         ``hivemind database …``: the group, and the commands for managed PostgreSQL
added_databases.py  ``hivemind database add``, ``password`` and ``rm``: databases in a stack's settings
"""
