"""Monitors that raise alerts about this node.

backup_target_watch.py   alerts when another cluster writes to the target of one of this cluster's backup schedules
crash_loop.py            detects that this node's daemon is in a crash loop, and raises an alert
failure_reporter.py      keeps an alert raised for each failing component of this daemon
oom_kill_watch.py        alerts when the kernel's out-of-memory killer has killed a process on this node
mirror_lag_watch.py      alerts when the mirrors (replicas on other nodes) of this node's volumes lag behind
problem_reporter.py      keeps an alert raised for each kind of persistent problem in this daemon
volume_space_watch.py    keeps an alert raised for each volume that is full or nearly full on this node
"""
