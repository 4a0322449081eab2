"""Wait for node drains, reboots and upgrades from the CLI, and show what is holding them up.

drain_progress.py       waits until a node is drained, and shows the containers that block the drain
reboot_progress.py      follows a rolling reboot of nodes
upgrade_progress.py     follows a cluster upgrade
waiting_operations.py   reports operations that are queued behind another operation
"""
