"""Findings: machine-readable diagnoses that a node reports about a container, such as a crash loop.

Code makes its decisions from findings. A task's status message is only for people.
"""

import enum

from msgspec import Struct

MAX_RESTARTS = 8
"""The number of restarts after which a container is considered to have failed.

With the default backoff, the program has then been failing for half a minute. This leaves time for programs that fail
until their database is up.
"""
LOOPS_FROM, LOOPS_FOR_S = 2, 20.0
"""The crash loop thresholds for programs that run for some seconds before each crash.

Such a program has failed after only `LOOPS_FROM` restarts, if a restart occurs after `LOOPS_FOR_S` seconds.
"""


class FindingKind(enum.StrEnum):
    """The kinds of findings about a container.

    Attributes:
        CLOSED_PORT: nothing listens on an expected port, and the program is not known to listen on another one.
        SLOW_START: the expected port is still closed while the program starts; the node has inspected its listening
            ports.
        WRONG_PORT: the program has started, but listens elsewhere.
        INFERRED_PORT: the replica waits, for a limited time, for a port that it declares or has listened on before.
        CRASH_LOOP: the container keeps crashing, although it is running at the moment.
        FENCED: the kernel drops the replica's packets, because a lease on its volumes has expired.
        PENDING_CHECK: a check or `post_start` has not passed yet, or fails.
        AWAITS_CONTAINER: the container is waiting for another container of its replica to become ready.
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
    """One diagnosis of a task's container, with its details.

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
