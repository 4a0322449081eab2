"""Pulls the plug of a database's machine, and counts what was lost: `python3 -m scripts.drill --help`.

It needs only Python and the command `hivemind`, logged in to the cluster. The soaks of `tests/e2e` use its parts.

__main__.py   the steps of the drill, and its options
database.py   a PostgreSQL with copies in a namespace of its own
postgres.py   a client of PostgreSQL's protocol
writers.py    clients that write numbered rows, and record the acknowledged ones
tally.py      what a fault has cost, from these records. Pure.
"""
