"""What a node has found in a container. Programs decide by findings; the message of a status is for people."""

from __future__ import annotations

import enum

from msgspec import Struct

MOST_RESTARTS = 8
"""With the default pauses, a program has then failed for half a minute. Some fail until their database is there."""
LOOPS_FROM, LOOPS_FOR_S = 2, 20.0
"""A program that runs some seconds before each crash has failed with fewer restarts: if one comes after this time."""


class FindingKind(enum.StrEnum):
    """What was found.

    CLOSED_PORT: nothing listens on an awaited port, and the program is not known to listen on another one.
    SLOW_START: the port is still awaited, and the node has looked at what the program listens on meanwhile.
    WRONG_PORT: the program has started, and listens elsewhere.
    INFERRED_PORT: the replica waits, for a limited time, for a port that it declares or has listened on before.
    CRASH_LOOP: the container runs between two crashes.
    FENCED: the kernel drops the replica's packets, because a lease on its volumes has ended.
    PENDING_CHECK: a check or `post_start` has not passed yet, or fails.
    AWAITS_CONTAINER: the container starts after another one of its replica, which is not ready.
    """

    CLOSED_PORT = "closed_port"
    SLOW_START = "slow_start"
    WRONG_PORT = "wrong_port"
    INFERRED_PORT = "inferred_port"
    CRASH_LOOP = "crash_loop"
    FENCED = "fenced"
    PENDING_CHECK = "pending_check"
    AWAITS_CONTAINER = "awaits_container"


ABOUT_PORTS = frozenset(
    {FindingKind.CLOSED_PORT, FindingKind.SLOW_START, FindingKind.WRONG_PORT, FindingKind.INFERRED_PORT}
)


class TaskFinding(Struct, frozen=True, omit_defaults=True):
    """One finding.

    Attributes:
        ports: the first and last number of each range of closed ports.
        listening: the first few TCP ports on which the program listens instead.
        check: ``post_start``, ``startup_check``, ``health_check`` or ``readiness_check``.
    """

    kind: FindingKind
    ports: tuple[tuple[int, int], ...] = ()
    listening: tuple[int, ...] = ()
    check: str = ""


Findings = tuple[TaskFinding, ...]
