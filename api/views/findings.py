"""The findings about a container, as clients see them."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.task import TaskStatus


class ClosedPorts(Struct, frozen=True):
    """A range of container ports, with both ends."""

    first: int
    last: int


class FindingView(Struct, frozen=True):
    """Something that a node has found in a container.

    Attributes:
        kind: ``closed_port``, ``slow_start``, ``wrong_port``, ``inferred_port``, ``crash_loop``, ``fenced``,
            ``pending_check`` or ``awaits_container``. Later versions may add kinds.
        ports: the awaited ports on which nothing listens.
        listening: up to eight TCP ports on which the program listens instead.
        check: for ``pending_check``, the field of the spec: ``post_start``, ``startup_check``, ``health_check`` or
            ``readiness_check``; otherwise empty.
    """

    kind: str
    ports: list[ClosedPorts]
    listening: list[int]
    check: str


def list_finding_views(status: TaskStatus) -> list[FindingView]:
    """Return the findings in the status of a container."""
    return [
        FindingView(each.kind.value, [ClosedPorts(*ends) for ends in each.ports], list(each.listening), each.check)
        for each in status.list_findings()
    ]
