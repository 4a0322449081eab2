"""Pings the routers through which clients reach floating addresses, to detect that this node is cut off."""

from collections.abc import Callable, Set

import structlog
import trio

from runtime.addresses import interface_addresses
from runtime.network.pings import ping

log = structlog.get_logger()

Path = tuple[str, bool]
"""A route to clients: an interface name, and whether the router is the IPv6 one."""
_INTERVAL_S = 1.0
"""The interval between pings.

Three missed pings take less time than keepalived waits before a takeover. So if a router fails for all nodes, they all
lower their priorities before any takeover, and no address moves.
"""
_MISSES = 3


class GatewayWatch:
    """Tracks whether the router of each network path responds to pings.

    A router is tracked only once it has responded, so LANs without a router, and routers that ignore pings, are never
    reported as lost.

    Args:
        on_change: called when a path is lost or comes back.
    """

    def __init__(self, list_paths: Callable[[], Set[Path]], on_change: Callable[[], None]) -> None:
        self._list_paths = list_paths
        self._on_change = on_change
        self._misses: dict[Path, int] = {}

    def is_router_unreachable(self, path: Path) -> bool:
        return self._misses.get(path, 0) >= _MISSES

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            paths = self._list_paths()
            self._misses = {path: count for path, count in self._misses.items() if path in paths}
            async with trio.open_nursery() as nursery:
                for path in paths:
                    nursery.start_soon(self._ping_and_record, path)
                await trio.sleep(_INTERVAL_S)

    async def _ping_and_record(self, path: Path) -> None:
        was_lost, has_answered = self.is_router_unreachable(path), False
        try:
            has_answered = await _ping_router(*path)
        except OSError as error:
            log.debug("gateway_not_reached", interface=path[0], reason=str(error))
        if has_answered:
            self._misses[path] = 0
        elif path in self._misses:
            self._misses[path] += 1
        if self.is_router_unreachable(path) != was_lost:
            log.warning("gateway_back" if was_lost else "gateway_lost", interface=path[0])
            self._on_change()


async def _ping_router(interface: str, ipv6: bool) -> bool:
    """Return whether the interface has a router that responds to a ping. Raises OSError."""
    gateway = await trio.to_thread.run_sync(lambda: interface_addresses.find_gateway(interface, ipv6=ipv6))
    return gateway is not None and bool(await ping([gateway], _INTERVAL_S, ipv6=ipv6, interface=interface))
