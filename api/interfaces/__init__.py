"""What the API needs from parts of the daemon that live in `hivemind`, as protocols.

cloud.py      the interface to cloud providers, which the leader asks; `hivemind/cloud` implements it
cloud_instance.py  what cloud providers answer, and their errors
exports.py    the interface to the exports of all nodes; `hivemind/observability` implements it
installer.py  what the API needs to give new machines the program
reboots.py    the check before a reboot of machines; `hivemind/reboots` serves it
tracing.py    the interface to traces: spans of requests, and of what they cause
upgrade.py    the services of the node that upgrades the cluster
upkeep.py     the interface for maintenance of the whole cluster
"""
