"""Placement of tasks on nodes, and rebalancing. The scheduler package chooses each node.

rebalance_trigger.py  decides when to search for replicas to rebalance: after changes, at a limited rate
dry_run.py            dry runs of deploys: applies a command to a scratch copy of the state, and simulates the placement
migration_targets.py  adds the databases that a migration can reach to its placement
placement.py          assigns a node to each unplaced task, or records the reason why it has none
rebalancing.py        moves running replicas to better nodes, after nodes were added or load became unbalanced
"""
