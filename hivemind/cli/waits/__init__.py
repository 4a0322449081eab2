"""Wait for node drains, reboots, upgrades and pipeline runs from the CLI, and show what is holding them up.

drain_progress.py       waits until a node is drained, and shows the containers that block the drain
git_runs.py             follows the pipeline run that builds and deploys a git stack
reboot_progress.py      follows a rolling reboot of nodes
run_logs.py             prints the log and the result of a pipeline run
upgrade_progress.py     follows a cluster upgrade
waiting_operations.py   reports operations that are queued behind another operation
"""
