"""Interfaces through which the API calls the daemon's services in `hivemind`.

applied_index.py     the RPC service with which a node confirms that it has applied a log entry
cloud.py             cloud provider operations, which run on the leader; `hivemind/cloud` implements them
cloud_types.py       cloud provider responses and errors
exports.py           the status of each node's telemetry exports; `hivemind/exports` implements it
inspection_types.py  the input and result of inspecting a git checkout
installer.py         serves the install script and the Hivemind build to new machines
next_step.py         the type of a recommended step, which views and errors contain
reboots.py           the safety check before machines are rebooted; `hivemind/reboots` serves it
tracing.py           tracing spans for requests and the work that they cause
upgrade.py           the RPC services of the node that drives a cluster upgrade
maintenance.py       cluster maintenance: leadership transfer, node removal and state backups
"""
