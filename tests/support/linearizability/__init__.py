"""Checks that the API is linearizable under faults, on simulated or real daemons.

checker.py      decides whether a history of operations is linearizable
registers.py    the sequential model of a secret or a config file
clients.py      sends reads, writes and retries, and records their history
subscribers.py  follows the event stream across node failures
run.py          runs clients, subscribers and faults together, and reports violations
"""
