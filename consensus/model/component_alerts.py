"""Helpers for alerts about failed daemon components, such as the proxy.

Each alert covers one component on one node, as in ``part-failed.node-3.proxy``.
"""

from collections.abc import Iterable

from consensus.model.alert import Alert, AlertKind

SAFE_MODE = "safe-mode"
"""A pseudo-component that represents all optional components of a daemon that was started without them."""


def make_alert_subject(node_id: str, part: str) -> str:
    """Return the alert subject ``NODE.COMPONENT``. Node ids may contain dots, but component names do not."""
    return f"{node_id}.{part}"


def split_alert_subject(subject: str) -> tuple[str, str]:
    """Split an alert subject into (node id, component). The inverse of `make_alert_subject`."""
    node_id, _, part = subject.rpartition(".")
    return node_id, part


def list_failing_components(alerts: Iterable[Alert]) -> list[tuple[str, str]]:
    """Return the sorted (node id, component) pairs of all alerts about failed components."""
    subjects = (subject for kind, subject in (alert.topic for alert in alerts) if kind is AlertKind.PART_FAILED)
    return sorted(map(split_alert_subject, subjects))
