"""Waits for drains, reboots and upgrades, and says why they do not finish.

drain_progress.py       waits until a node is drained, and shows the containers that block the drain
reboot_progress.py      follows a reboot of machines
upgrade_progress.py     follows an upgrade of the cluster
waiting_operations.py   names the operations that wait for another one
"""
