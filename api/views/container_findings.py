"""API views of findings, which are a node's machine-readable diagnoses of a container's problems."""

from msgspec import Struct

from consensus.model.task import TaskStatus


class ClosedPorts(Struct, frozen=True):
    """An inclusive range of container ports on which nothing listens."""

    first: int
    last: int


class FindingView(Struct, frozen=True):
    """A problem or condition that a node has detected in a container.

    Attributes:
        kind: ``closed_port``, ``slow_start``, ``wrong_port``, ``inferred_port``, ``crash_loop``, ``fenced``,
            ``pending_check`` or ``awaits_container``. Later versions may add kinds.
        ports: the expected ports on which nothing listens.
        listening: up to eight TCP ports on which the program listens instead.
        check: for ``pending_check``, the spec field that defines the check: ``post_start``, ``startup_check``,
            ``health_check`` or ``readiness_check``. Otherwise empty.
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
