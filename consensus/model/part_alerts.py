"""Alerts about failing parts of daemons. Each one is about one part on one node: ``part-failed.node-3.proxy``."""

from __future__ import annotations

from collections.abc import Iterable

from consensus.model.alert import Alert, AlertKind

SAFE_MODE = "safe-mode"
"""Stands for all optional parts of a daemon that was started without them."""


def name_subject(node_id: str, part: str) -> str:
    """Return the subject of the alert. A node's id may contain dots; a part's name has none."""
    return f"{node_id}.{part}"


def split_subject(subject: str) -> tuple[str, str]:
    """Return the arguments of `name_subject`."""
    node_id, _, part = subject.rpartition(".")
    return node_id, part


def list_failing_parts(alerts: Iterable[Alert]) -> list[tuple[str, str]]:
    """Return the (node id, part) of each alert about a part, sorted."""
    subjects = (subject for kind, subject in (alert.topic for alert in alerts) if kind is AlertKind.PART_FAILED)
    return sorted(map(split_subject, subjects))
