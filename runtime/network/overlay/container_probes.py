"""Check the network of this node's containers by sending probes from within one of them.

A firewall may drop packets from or to the containers' bridge while the nodes' own packets pass, which probes between
nodes cannot detect. So this module queries this node's DNS resolver, and pings containers on other nodes (ICMP echo),
from the network namespace of a running container.

A resolver is also silent while its daemon is starting or overloaded. So the node sends the same query from its own
namespace, and the network is blamed only if that query is answered while the container's is not.
"""

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Protocol

import structlog
import trio
from msgspec import Struct

from runtime.engine.errors import EngineError
from runtime.network.overlay.container_sockets import ContainerSockets, ResolverProbe
from runtime.network.overlay.plan import BRIDGE, DNS_PORT, OverlayPlan

log = structlog.get_logger()

MAX_MISSES = 3
"""The number of consecutive unanswered probes after which a problem is reported."""


class RemoteContainer(Struct, frozen=True):
    """A container of another node that no network policy separates from this node's containers."""

    node_id: str
    address: str


class LocalOverlaySource(Protocol):
    """This node's part of the overlay, implemented by `runtime.network.overlay.driver.OverlayController`."""

    @property
    def plan(self) -> OverlayPlan | None: ...

    @property
    def containers(self) -> Sequence[str]:
        """The engine's ids of the containers that run on this node's overlay network."""
        ...

    async def fetch_container_pid(self, engine_id: str) -> int | None:
        """Return the pid of a container's main process, or None if it is not running. Raises EngineError."""
        ...


async def run_container_probes(
    overlay: LocalOverlaySource,
    remote_containers: Callable[[OverlayPlan], Sequence[RemoteContainer]],
    on_change: Callable[[tuple[str, ...]], None],
    period_s: float,
) -> None:
    """Send probes until cancelled. Calls `on_change` with user-facing messages whenever the problems change."""
    current: tuple[str, ...] = ()

    def set_problems(problems: tuple[str, ...]) -> None:
        nonlocal current
        if problems != current:
            (log.warning if problems else log.info)("overlay_inside", problems=problems)
            current = problems
            on_change(problems)

    while True:
        if not overlay.containers:
            set_problems(())
        for engine_id in overlay.containers[:1]:
            # If the container ends, the next iteration uses another one.
            with suppress(EngineError, OSError):
                pid = await overlay.fetch_container_pid(engine_id)
                if pid is not None:
                    with (
                        await trio.to_thread.run_sync(ContainerSockets, pid) as sockets,
                        socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as own,
                    ):
                        await _probe_from_container(
                            sockets, ResolverProbe(own), overlay, engine_id, remote_containers, set_problems, period_s
                        )
        await trio.sleep(period_s)


async def _probe_from_container(
    sockets: ContainerSockets,
    from_node: ResolverProbe,
    overlay: LocalOverlaySource,
    engine_id: str,
    remote_containers: Callable[[OverlayPlan], Sequence[RemoteContainer]],
    set_problems: Callable[[tuple[str, ...]], None],
    period_s: float,
) -> None:
    """Probe from one container for as long as it runs. Raises OSError when its network is gone."""
    unanswered_queries = lost_queries = 0
    silent: list[RemoteContainer] = []
    round_ = 0
    while engine_id in overlay.containers and (plan := overlay.plan) is not None:
        remotes = remote_containers(plan)
        round_ += 1
        # Ping a different container each time, because some never answer.
        remote = remotes[round_ % len(remotes)] if remotes else None
        sockets.resolver.query(plan.gateway)
        from_node.query(plan.gateway)
        if remote is not None:
            sockets.ping(remote.address)
        await trio.sleep(period_s)
        unanswered_queries = 0 if sockets.resolver.has_answered() else unanswered_queries + 1
        lost_queries = lost_queries + 1 if from_node.has_answered() and unanswered_queries else 0
        silent = [*silent, remote] if remote is not None and not sockets.has_ping_reply_from(remote.address) else []
        set_problems(_describe_probe_problems(plan, unanswered_queries, lost_queries, silent))


def _describe_probe_problems(
    plan: OverlayPlan, unanswered_queries: int, lost_queries: int, silent: Sequence[RemoteContainer]
) -> tuple[str, ...]:
    """Turn the counts of missed probes into user-facing messages.

    `lost_queries` counts the consecutive rounds in which the resolver answered the node's query, but not the
    container's.
    """
    problems = []
    no_answer = f"containers get no response from this node's resolver, {plan.gateway}"
    if lost_queries >= MAX_MISSES:
        problems.append(
            f"{no_answer}, but the node does: if `hivemind doctor` finds a firewall, open {DNS_PORT}/udp and"
            f" {DNS_PORT}/tcp for packets from {BRIDGE}"
        )
    elif unanswered_queries >= MAX_MISSES:
        problems.append(f"{no_answer}: the daemon may be starting or overloaded")
    if len(silent) >= MAX_MISSES:
        nodes = " and ".join(sorted({remote.node_id for remote in silent[-MAX_MISSES:]}))
        problems.append(
            f"containers cannot reach those of {nodes}: `hivemind doctor` on this machine and on theirs says"
            f" whether a firewall drops packets from or to {BRIDGE}"
        )
    return tuple(problems)
