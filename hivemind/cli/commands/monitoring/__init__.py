"""Commands that show status, logs, events and alerts.

alert.py          ``hivemind alert …``
audit.py          ``hivemind audit``: the audit log
events.py         ``hivemind events``: past and live events of the cluster
observability.py  ``hivemind observability …``: exports to other systems
shortcuts.py      ``hivemind logs``, ``inspect`` and ``stats``, which are about resources of several kinds
status.py         ``hivemind status``, ``wait`` and ``version``
usage.py          ``hivemind usage``: CPU, memory and network in the last hours
"""
