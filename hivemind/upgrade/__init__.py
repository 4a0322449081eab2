"""Upgrades all nodes to the program of one, the source. `hivemind/installation` replaces the program of one machine.

The source drives the upgrade and keeps its record, not the leader: it is the one node that does not restart, and the
cluster's feature level may be too low for new rows of the replicated state.

survey.py    asks all nodes which program they run
plan.py      decides which program is the newest, what forbids an upgrade, and whose turn it is; pure
commands.py  the commands for nodes that only a person can upgrade; pure
rollout.py   takes the nodes through their swaps, one at a time
record.py    the source's files: its last upgrade, and the backups of the state
upgrader.py  starts, shows and cancels upgrades
"""
