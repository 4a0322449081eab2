"""The operator's tools for a node's machine: the systemd service, `hivemind doctor` and cluster restores.

service.py   installs and removes the systemd unit hivemind.service
cluster_restore.py  makes this machine the first node of the cluster in a backup repository
findings.py  what `hivemind doctor` reports; examination.py: looks at the machine for it, and protection.py at
             the daemon's OOM score and the reserve
floating.py  finds and ends the node's keepalived
firewall/    traces the packets of a node through this machine's firewall, for `doctor`
"""
