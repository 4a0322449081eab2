"""Rolling upgrades to the program of one node, the source. `hivemind/installation` upgrades a single machine.

The source drives the upgrade and keeps its record, not the leader: it is the one node that does not restart, and the
cluster's feature level may be too low for new rows of the replicated state.

survey.py    asks all nodes which program they run
plan.py      decides which program is the newest, what blocks an upgrade, and which node is next; pure
commands.py  the commands for nodes that must be upgraded manually; pure
rollout.py   upgrades the nodes one at a time
record.py    the source's files: its last upgrade, and the backups of the state
upgrader.py  starts, shows and cancels upgrades
"""
