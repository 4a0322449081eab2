"""Rolling cluster upgrades, which bring every node to the Hivemind version of one node, the source.

The source, not the leader, drives the upgrade, because it is the only node that does not restart. It stores the
upgrade's record on its own disk, because older nodes may not support that record in the replicated state.
`hivemind/installation` upgrades each individual machine.

inventory.py                queries all nodes for their installed version
plan.py                     decides which version is newest, what blocks an upgrade, and which node is next; no I/O
manual_upgrade_commands.py  builds the shell commands for nodes that must be upgraded manually; no I/O
volume_reports.py           describes the volume moves that an upgrade needs, and any failovers during it; no I/O
rollout.py                  upgrades the nodes one at a time
upgrade_store.py            the files on the source: the record of its last upgrade, and backups of the state
upgrader.py                 starts, reports and cancels upgrades
"""
