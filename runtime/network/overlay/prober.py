"""Probe the overlay network's connectivity to other nodes, and respond to their probes, on three paths.

- Through the overlay: a node that does not respond makes the overlay's status "degraded".
- On the direct path: if a node responds, container traffic to it may bypass the tunnel.
- From within a container's network namespace: this finds firewalls that drop only containers' packets.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Protocol

import structlog
import trio

from runtime.network.overlay import container_probes
from runtime.network.overlay.container_probes import RemoteContainer
from runtime.network.overlay.direct_probes import DirectProbes
from runtime.network.overlay.plan import ECHO_PORT, OverlayPlan, Peer
from runtime.network.overlay.probe_socket import EchoSocket
from runtime.network.overlay.tunnel_probes import Probe, ProbeSize, TunnelProbes
from runtime.peers.errors import PeerError

log = structlog.get_logger()

PERIOD_S = 3.0
_RETRY_S = 5.0


class ProbedOverlay(container_probes.LocalOverlaySource, Protocol):
    """This node's part of the overlay, implemented by `runtime.network.overlay.driver.OverlayController`."""

    @property
    def mtu(self) -> int | None:
        """The largest packet that the tunnel sends without fragmenting; None until it is known."""
        ...

    @property
    def adjacent(self) -> Sequence[Peer]:
        """The nodes whose tunnel addresses have a direct route."""
        ...

    def reconcile_soon(self) -> None:
        """Request a reconciliation. Call this when the result of `problems` or `directly_reachable` changes."""
        ...

    async def wait_for_next_report(self) -> None:
        """Wait until the other properties may have changed."""
        ...


async def _noop_ping(node_id: str) -> None:
    await trio.lowlevel.checkpoint()


class Prober:
    """Probes the other nodes through the overlay.

    Args:
        should_answer: returns whether the node with this id is up.
        containers_of: returns the addresses of a node's containers that every other container may reach.
        ping: pings a node's daemon outside the overlay, and returns once it responds. Raises PeerError.
    """

    def __init__(
        self,
        should_answer: Callable[[str], bool],
        *,
        containers_of: Callable[[str], Sequence[str]] = lambda node_id: (),
        ping: Callable[[str], Awaitable[object]] = _noop_ping,
        period_s: float = PERIOD_S,
    ) -> None:
        self._ping = ping
        self._should_answer = should_answer
        self._containers_of = containers_of
        self._period_s = period_s
        self._tunnel_probes = TunnelProbes()
        self._direct_probes = DirectProbes()
        self._tunnel_problems: tuple[str, ...] = ()
        self._container_problems: tuple[str, ...] = ()

    def problems(self) -> Sequence[str]:
        return (*self._tunnel_problems, *self._container_problems)

    def directly_reachable(self) -> frozenset[str]:
        """Return the ids of the nodes that can be reached without the tunnel."""
        return self._direct_probes.reachable

    def assume_reachable(self, node_ids: Iterable[str]) -> None:
        """Mark the nodes that had direct routes before this daemon started as initially reachable."""
        self._direct_probes.assume_reachable(node_ids)

    async def run(self, overlay: ProbedOverlay) -> None:
        """Send probes and respond to probes until cancelled."""
        while True:
            if overlay.plan is None or overlay.mtu is None:
                await overlay.wait_for_next_report()
                continue
            gateway, tunnel_address = overlay.plan.gateway, overlay.plan.tunnel_address
            try:
                through_tunnel = EchoSocket(gateway, self._tunnel_probes.record_response)
                with through_tunnel, EchoSocket(tunnel_address, self._make_direct_response_handler(overlay)) as direct:
                    await self._run_probe_tasks(overlay, through_tunnel, direct, gateway)
            except OSError as error:
                problem = f"cannot send probes to other nodes from {gateway}:{ECHO_PORT}: {error.strerror}"
                self._set_tunnel_problems(overlay, (problem,))
                await trio.sleep(_RETRY_S)

    async def _run_probe_tasks(
        self, overlay: ProbedOverlay, through_tunnel: EchoSocket[Probe], direct: EchoSocket[str], gateway: str
    ) -> None:
        """Run all probe tasks until this node's gateway address changes."""

        def ranges() -> Sequence[str]:
            return () if overlay.plan is None else overlay.plan.ranges

        async with trio.open_nursery() as nursery:
            nursery.start_soon(through_tunnel.run, ranges)
            nursery.start_soon(direct.run, ranges)
            nursery.start_soon(self._probe_nodes, overlay, through_tunnel, direct)
            nursery.start_soon(self._probe_from_container, overlay)
            while overlay.plan is not None and overlay.plan.gateway == gateway:
                await overlay.wait_for_next_report()
            nursery.cancel_scope.cancel()

    async def _probe_nodes(
        self, overlay: ProbedOverlay, through_tunnel: EchoSocket[Probe], direct: EchoSocket[str]
    ) -> None:
        while True:
            plan, mtu = overlay.plan, overlay.mtu
            if plan is not None and mtu is not None:
                self._send_direct_path_probes(overlay, direct, mtu)
                through_tunnel.forget_pending_probes()
                for peer in self._tunnel_probes.start_probe_round(plan, self._should_answer):
                    for length in ProbeSize:
                        packet_bytes = mtu if length is ProbeSize.FULL else 0
                        through_tunnel.send_probe(peer.gateway, (peer.node_id, length), packet_bytes)
                await self._ignore_misses_of_slow_daemons(plan)
                self._set_tunnel_problems(overlay, self._tunnel_probes.problems(plan, mtu))
            await trio.sleep(self._period_s)

    async def _ignore_misses_of_slow_daemons(self, plan: OverlayPlan) -> None:
        """Discard missed probes for nodes that also fail to respond promptly to a ping outside the overlay.

        Probes are handled by the daemons, so a miss says nothing about the tunnel while either daemon is slow.
        """
        for node_id in self._tunnel_probes.list_nodes_with_misses(plan):
            with trio.move_on_after(self._period_s / 3), suppress(PeerError):
                await self._ping(node_id)
                continue
            self._tunnel_probes.reset(node_id)

    def _send_direct_path_probes(self, overlay: ProbedOverlay, direct: EchoSocket[str], mtu: int) -> None:
        before = self._direct_probes.reachable
        direct.forget_pending_probes()
        for peer in self._direct_probes.start_probe_round(overlay.adjacent, self._should_answer):
            direct.send_probe(peer.tunnel_address, peer.node_id, mtu)
        if lost := before - self._direct_probes.reachable:
            log.warning("overlay_indirect", nodes=sorted(lost))
            for node_id in lost:
                self._tunnel_probes.reset(node_id)
            overlay.reconcile_soon()

    def _make_direct_response_handler(self, overlay: ProbedOverlay) -> Callable[[str], None]:
        def record(node_id: str) -> None:
            before = self._direct_probes.reachable
            self._direct_probes.record_response(node_id)
            if self._direct_probes.reachable != before:
                log.info("overlay_direct", node=node_id)
                overlay.reconcile_soon()

        return record

    async def _probe_from_container(self, overlay: ProbedOverlay) -> None:
        def set_problems(problems: tuple[str, ...]) -> None:
            self._container_problems = problems
            overlay.reconcile_soon()

        await container_probes.run_container_probes(overlay, self._list_remote_containers, set_problems, self._period_s)

    def _list_remote_containers(self, plan: OverlayPlan) -> Sequence[RemoteContainer]:
        """Return the containers on nodes that respond through the overlay.

        Nodes that do not respond are already reported as a problem.
        """
        return [
            RemoteContainer(peer.node_id, address)
            for peer in self._tunnel_probes.list_responding_peers(plan, self._should_answer)
            for address in self._containers_of(peer.node_id)
        ]

    def _set_tunnel_problems(self, overlay: ProbedOverlay, problems: tuple[str, ...]) -> None:
        if problems != self._tunnel_problems:
            (log.warning if problems else log.info)("overlay_reach", problems=problems)
            self._tunnel_problems = problems
            overlay.reconcile_soon()
