"""Protocols for the daemon services in `hivemind` that the API uses.

cloud.py      the interface to cloud providers, called on the leader; `hivemind/cloud` implements it
cloud_instance.py  cloud provider responses and errors
exports.py    the interface to the exports of all nodes; `hivemind/observability` implements it
installer.py  provides the program for new machines
reboots.py    the check before a reboot of machines; `hivemind/reboots` serves it
tracing.py    the interface to traces: spans of requests, and of what they cause
upgrade.py    the services of the node that upgrades the cluster
upkeep.py     the interface for cluster maintenance
"""
