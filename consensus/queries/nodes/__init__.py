"""Queries about nodes: drains, reboots, removal and cloud machines.

drain.py                     reports the progress of a node drain, and why tasks and replicated volumes are still on the
                             node
leave_checks.py              checks whether a node may leave the cluster, and warns about the data that would be lost
machine_install_progress.py  authenticates and records the installation progress that a new cloud machine reports
machine_request.py           builds the Raft command that creates a cloud machine, together with its join token
reboots.py                   queries for rolling reboots: the current run, and how many volume copies are available
forced_recovery.py           finds the nodes that have not rejoined since `admin recover`
restart_during_drain.py      keeps a drain or cordon from stranding replicas that a restore or other operation has
                             stopped
stranded_tasks.py            explains stranded tasks, whose volume data is on a node that cannot run them, and suggests
                             remedies
"""
