"""Operator tools for a node's machine: the systemd service, `hivemind doctor` and cluster restores.

systemd_service.py          installs and removes the systemd unit hivemind.service
upgrade_restart.py          stops the previous version's daemon for an upgrade, so that it hands its volumes over
cluster_restore.py          restores a cluster from a backup repository, with this machine as its first node
doctor.py                   runs the checks of `hivemind doctor`; doctor_findings.py: turns their results into advice
daemon_protection_check.py  checks the daemon's OOM score and reserved resources, for `doctor`
python_check.py             checks that the installation survives a distribution upgrade, for `doctor`
keepalived_control.py       detects and stops the node's keepalived
firewall/                   traces a node's packets through this machine's firewall rules, for `doctor`
"""
