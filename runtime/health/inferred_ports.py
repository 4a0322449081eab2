"""Infer which ports a new container must listen on before it counts as ready, and how long to wait.

This gives a readiness signal to containers without checks. The ports come from the container's predecessor (the replica
that it replaces), from the app's declared ports, or from the image's `EXPOSE`. This module does no I/O.
"""

import posixpath
import re
from collections.abc import Sequence
from typing import Literal

from msgspec import Struct

from consensus.model.container_findings import FindingKind, TaskFinding
from consensus.model.published_port import group_into_ranges
from consensus.model.task import Health
from consensus.queries.apps.expected_ports import ExpectedPorts
from runtime.engine.base import ImageRef
from runtime.health.aggregation import HealthVerdict
from runtime.health.port_verdict import describe_closed_ports

POSTGRES_PORT = 5432
FIRST_EPHEMERAL_PORT = 32768
KNOWN_LIMIT_S, GUESSED_LIMIT_S = 240.0, 60.0
"""The maximum wait for ports that the app has listened on before, and for ports that are only declared.

Both are below the default `--timeout` of CLI commands.
"""
_OTHER_PORTS_S = 10.0
"""How long a program must listen on unexpected ports before those ports are accepted as its real ones."""
_FEWER_PORTS_S = 60.0
"""How long to wait for the remaining ports once some of the predecessor's ports are open.

Programs often open a metrics or cluster port long before the main one. But a new version may also drop a port.
"""
_SHELLS = ("sh", "ash", "bash", "dash")
_PREFIXES = ("exec", "docker-entrypoint.sh")


class ListenerPollResult(Struct, frozen=True):
    """The result of one poll of a container's listening sockets.

    Attributes:
        listens: whether other containers can reach any socket; None if this daemon cannot see the sockets.
        ports: the lowest TCP container ports among the reachable sockets.
        waiting: the health status to report while the container has not yet opened the ports inferred for it; otherwise
            None.
    """

    listens: bool | None
    ports: tuple[int, ...] = ()
    waiting: HealthVerdict | None = None


class ReadinessPortWait(Struct, frozen=True, kw_only=True):
    """The ports that a newly started container must open before it is ready, and the time limit for that.

    Attributes:
        source: where `ports` came from. All of the predecessor's or declared ports are awaited. For an image's ports,
            any open port is enough, because images expose optional ports and settings can choose others.
        alternatives: declared ports that the predecessor did not use. The service may have moved to one of them.
        is_postgres: whether every port is to be treated as a PostgreSQL server's.
        limit_s: the time limit, counted from the container's start.
    """

    replica: str
    ports: frozenset[int]
    source: Literal["predecessor", "declared", "image"]
    limit_s: float
    alternatives: frozenset[int] = frozenset()
    is_postgres: bool = False

    def has_opened_all_ports(self, seen: frozenset[int], unchanged_s: float) -> bool:
        """Return whether the open ports `seen`, unchanged for `unchanged_s`, are all that the container will open."""
        missing, others = self.ports - seen, seen - self.ports
        if not seen:
            return False
        if self.is_postgres or self.source == "image" or not self.alternatives.isdisjoint(seen):
            return True
        # A program that binds port 0 gets a different number from the kernel at each start.
        random = [port for port in others if port >= FIRST_EPHEMERAL_PORT]
        if len(missing) <= len(random) and all(port >= FIRST_EPHEMERAL_PORT for port in missing):
            return True
        is_partial = self.source == "predecessor" and len(others) == len(random)
        return unchanged_s >= (_FEWER_PORTS_S if is_partial else _OTHER_PORTS_S)

    def list_postgres_ports(self, seen: frozenset[int]) -> list[int]:
        """Return the open ports that may belong to a PostgreSQL server, which can listen but still reject clients."""
        return sorted(seen if self.is_postgres else seen & {POSTGRES_PORT})

    def make_waiting_verdict(self, seen: frozenset[int] = frozenset(), *, is_rejecting: bool = False) -> HealthVerdict:
        """Return the health status to report while the ports are not yet open.

        `is_rejecting` means that PostgreSQL listens but is still starting.
        """
        closed = self.list_postgres_ports(seen) if is_rejecting else self.ports - seen
        reason = describe_closed_ports(self.replica, closed, is_late=False)
        if is_rejecting:
            reason = f"PostgreSQL in {self.replica} does not accept connections yet"
        finding = TaskFinding(FindingKind.INFERRED_PORT, tuple(group_into_ranges(closed)))
        return HealthVerdict(Health.STARTING, f"{reason}; waiting up to {self.limit_s:.0f} s", (finding,))


def plan_port_wait(
    expected: ExpectedPorts, image_ports: frozenset[int], *, has_check: bool, has_awaited: bool
) -> ReadinessPortWait | None:
    """Decide which ports a newly started container must open. Returns None if there is nothing to wait for.

    Args:
        has_check: whether a check determines the container's readiness, or the user has disabled checks.
        has_awaited: whether readiness already depends on routed or published ports, in which case the declared ports
            are ignored.
    """
    if has_check and not expected.is_postgres:
        return None
    source: Literal["predecessor", "declared", "image"]
    if expected.previous is not None:
        source, ports = "predecessor", expected.previous
    elif expected.is_postgres:
        source, ports = "declared", expected.declared or frozenset([POSTGRES_PORT])
    elif has_awaited:
        return None
    elif expected.may_use_image:
        source, ports = "image", image_ports
    else:
        source, ports = "declared", expected.declared
    if not ports:
        return None
    limit_s = KNOWN_LIMIT_S if source == "predecessor" or expected.is_postgres else GUESSED_LIMIT_S
    return ReadinessPortWait(
        replica=expected.replica,
        ports=ports,
        source=source,
        limit_s=min(limit_s, expected.max_wait_s),
        alternatives=expected.declared if expected.declared.isdisjoint(ports) else frozenset(),
        is_postgres=expected.is_postgres,
    )


def list_awaited_image_ports(
    image: ImageRef, entrypoint: Sequence[str] | None, args: Sequence[str] | None
) -> tuple[int, ...]:
    """Return the ports of `EXPOSE`, if the container runs the image's server and not a worker or a script.

    `entrypoint` and `args` override the image's entrypoint and command, unless they are None.
    """
    if entrypoint is None and (not args or args[0].startswith("-")):
        return image.ports
    words = _extract_main_command([*(entrypoint or ()), *(args or ())])
    own = _extract_main_command(image.command or image.entrypoint)
    if own and words[: len(own)] == own and (image.command or not words[len(own) :] or words[len(own)].startswith("-")):
        return image.ports
    bound = re.findall(r"(?:0\.0\.0\.0:|\[::\]:|[ =]:|--port[ =])(\d{1,5})\b", " ".join(words))
    return tuple(port for port in image.ports if str(port) in bound)


def _extract_main_command(words: Sequence[str]) -> list[str]:
    """Extract the long-running command from a command line, with the program's base name instead of its path."""
    if len(words) >= 3 and posixpath.basename(words[0]) in _SHELLS and re.fullmatch(r"-[a-z]*c", words[1]):
        words = re.split(r"&&|;|\n", words[2].replace("\\\n", " ").strip())[-1].split()
    while words and posixpath.basename(words[0]) in _PREFIXES:
        words = words[1:]
    return [posixpath.basename(words[0]), *words[1:]] if words else []
