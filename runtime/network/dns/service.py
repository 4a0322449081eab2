"""Run the containers' DNS resolver on this node's bridge address, and choose resolvers for new containers.

This also manages the DNS standby, a separate process that answers queries while the daemon is down.
"""

import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Protocol

import structlog
import trio

from runtime.network.dns.server import PORT, Resolver
from runtime.network.dns.sockets import PendingQueries, ResolverSockets
from runtime.network.dns.standby_keeper import PreviousStandby, StandbyController
from runtime.network.overlay.plan import OverlayPlan, gateway
from runtime.supervision.problems import record_problem
from runtime.supervision.restarts import run_with_restarts
from runtime.waiting import wait_first

log = structlog.get_logger()

_RETRY_S = 5.0
_RETURN_S = 15.0
"""How long the standby may keep answering while a restarted daemon finds the leader and reports its node as ready."""


class OverlayPlanSource(Protocol):
    """Provides this node's current overlay plan, whose gateway is the bridge address.

    Implemented by `runtime.network.overlay.driver.OverlayController`.
    """

    @property
    def plan(self) -> OverlayPlan | None: ...

    async def wait_for_next_report(self) -> None:
        """Wait until `plan` may have changed."""
        ...


class DnsService:
    """Runs the DNS server for this node's containers.

    Args:
        caught_up: returns when this node's replica of the state is up to date.

    Attributes:
        problem: why the last attempt to start the resolver failed; None if it succeeded.
    """

    def __init__(
        self,
        resolver: Resolver,
        standby: StandbyController,
        caught_up: Callable[[], Awaitable[None]],
        *,
        port: int = PORT,
    ) -> None:
        self._resolver = resolver
        self._standby = standby
        self._caught_up = caught_up
        self._port = port
        self._scope = trio.CancelScope()
        self._running = trio.Lock()
        self._is_removed = False
        self.problem: str | None = None

    def list_resolver_addresses(self, plan: OverlayPlan) -> tuple[str, ...]:
        """Return the resolver addresses for a new container: this node's, and another node's as a fallback.

        This node's resolver is listed even shortly before it serves, because a container keeps its list for life.
        """
        own = [plan.gateway] if self.problem is None else []
        following = [peer for peer in plan.peers if peer.subnet > plan.subnet] or list(plan.peers)
        return (*own, *(gateway(peer.subnet) for peer in following[:1]))

    def problems(self) -> Sequence[str]:
        return () if self.problem is None else (self.problem,)

    async def run(self, overlay: OverlayPlanSource) -> None:
        """Serve DNS until cancelled, moving the resolver whenever the bridge address changes.

        After cancellation, the standby keeps answering.
        """
        async with self._running:
            with trio.CancelScope() as self._scope:
                while not self._is_removed:
                    predecessor = await self._standby.connect_to_previous_standby()
                    try:
                        await self._take_over_and_serve(overlay, predecessor)
                    finally:
                        if predecessor is not None:
                            predecessor.close()
                    await self._standby.remove()

    async def remove(self) -> None:
        """Stop `run` and terminate the standby. Use this when the node is no longer in the cluster."""
        self._is_removed = True
        self._scope.cancel()
        async with self._running:
            await self._standby.remove()

    async def _take_over_and_serve(self, overlay: OverlayPlanSource, predecessor: PreviousStandby | None) -> None:
        """Serve on the bridge address, taking over from the previous standby if there is one.

        Returns when the address has changed, or cannot be bound.
        """
        if predecessor is not None:
            await wait_first(partial(self._wait_until_ready_to_serve, predecessor), predecessor.wait_until_disconnected)
        while (plan := overlay.plan) is None:
            await overlay.wait_for_next_report()
        if predecessor is None:
            try:
                sockets = ResolverSockets.bind(plan.gateway, self._port)
            except OSError as error:
                self._record_failure(plan.gateway, error)
                await trio.sleep(_RETRY_S)
                return
            with sockets:
                await self._serve(overlay, sockets, None)
        elif predecessor.sockets.address == (plan.gateway, self._port):
            await predecessor.pause()
            await self._serve(overlay, predecessor.sockets, predecessor)

    async def _wait_until_ready_to_serve(self, predecessor: PreviousStandby) -> None:
        """Wait until this daemon's answers would be at least as good as the standby's."""
        # A replica that is still behind would deny names that exist. The log of a restored cluster may be shorter.
        await wait_first(partial(self._standby.wait_until_as_current_as_standby, predecessor), self._caught_up)
        # The cluster may have marked this node as lost. Until that is corrected, no name resolves to the node's
        # replicas.
        with trio.move_on_after(_RETURN_S):
            await self._caught_up()
            await self._standby.wait_until_node_is_alive()

    async def _serve(
        self, overlay: OverlayPlanSource, sockets: ResolverSockets, predecessor: PreviousStandby | None
    ) -> None:
        address, _ = sockets.address
        self.problem = None
        log.info("dns_serving", address=address)
        with PendingQueries() as pending:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._resolver.serve, sockets, pending)
                nursery.start_soon(
                    run_with_restarts, "standby", partial(self._standby.maintain_standby, sockets, pending, predecessor)
                )
                while overlay.plan is not None and overlay.plan.gateway == address:
                    await overlay.wait_for_next_report()
                nursery.cancel_scope.cancel()

    def _record_failure(self, address: str, error: OSError) -> None:
        reason = os.strerror(error.errno).lower() if error.errno else str(error)
        problem = f"no DNS resolver at {address}:{self._port}: {reason}"
        if problem != self.problem:
            log.warning("dns_not_serving", address=address, reason=reason)
        self.problem = problem
        record_problem("dns_not_serving", problem, again_s=_RETRY_S)
