"""Queries about nodes: drains, removal and cloud machines.

drain.py                     reports the progress of a node drain, and why tasks and replicated volumes are still on the
                             node
forced_recovery.py           finds the nodes that have not rejoined since `admin recover`
leave_checks.py              checks whether a node may leave the cluster, and warns about the data that would be lost
machine_install_progress.py  authenticates and records the installation progress that a new cloud machine reports
machine_request.py           builds the Raft command that creates a cloud machine, together with its join token
restart_during_drain.py      keeps a drain or cordon from stranding replicas that a restore or other operation has
                             stopped
stranded_tasks.py            explains stranded tasks, whose volume data is on a node that cannot run them, and suggests
                             remedies
volume_drain_blockers.py     explains which replicated volumes still depend on a node that is being drained, removed or
                             deleted
"""
