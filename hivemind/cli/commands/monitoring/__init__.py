"""Commands that show status, logs, events and alerts.

alert.py          ``hivemind alert …``
audit.py          ``hivemind audit``: the audit log
events.py         ``hivemind events``: past and live cluster events
observability.py  ``hivemind observability …``: exports metrics, traces and logs to other systems
shortcuts.py      ``hivemind logs``, ``inspect`` and ``stats``, which accept several resource types
status.py         ``hivemind status``, ``wait`` and ``version``
usage.py          ``hivemind usage``: recent CPU, memory and network usage
"""
