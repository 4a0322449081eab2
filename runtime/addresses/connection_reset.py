"""Resets the TCP connections of a floating address after its holder has died.

Otherwise a client that is only waiting for data would hang indefinitely. The holder regularly reports its open
connections to the other candidates. The node that takes over the address provokes each client into sending a packet (a
"tickle ACK"), to which that node's kernel replies with a reset.
"""

import ipaddress
import time
from collections.abc import Callable, Collection, Iterable

import structlog
import trio

from runtime.addresses.rpcs import ADDRESS_CONNECTIONS, OpenConnections
from runtime.container_access import GatewayError
from runtime.network.nft.connection_resets import send_tickle_acks
from runtime.network.nft.conntrack import list_tcp_flows
from runtime.network.packets import Endpoint
from runtime.peers.rpc import NodeRpc

log = structlog.get_logger()

_PERIOD_S = 1.0
_MAX_CPU_SHARE = 0.02
"""The maximum share of a core to spend on reading the kernel's connections. A busy holder therefore reports less
often.
"""
_MAX_CONNECTIONS = 10_000
_PAUSES_S = (0.0, 1.0, 2.0, 4.0)
"""The delay before each reset attempt. Routers learn of the new holder only a moment after it takes the address."""


class ConnectionResetter:
    """Reports this node's open connections to other candidates, and resets inherited ones after a takeover.

    It serves the ADDRESS_CONNECTIONS RPC.

    Args:
        list_held: returns the addresses that this node currently holds.
        list_others: returns the ids of the other candidates for an address.
        is_handed_over: returns whether the former holder of an address is still serving its connections.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        *,
        list_held: Callable[[], Collection[str]],
        list_others: Callable[[str], Iterable[str]],
        is_handed_over: Callable[[str], bool],
    ) -> None:
        self._nodes = nodes
        self._list_held = list_held
        self._list_others = list_others
        self._is_handed_over = is_handed_over
        self._known: dict[str, list[tuple[Endpoint, Endpoint]]] = {}
        nodes.serve(ADDRESS_CONNECTIONS, self._store_reported_connections)

    async def _store_reported_connections(self, report: OpenConnections) -> None:
        # While both nodes have the address, the connections may be this node's own by now.
        if report.address not in self._list_held():
            self._known[report.address] = report.connections

    async def run(self) -> None:
        """Run until cancelled."""
        told: dict[tuple[str, str], OpenConnections] = {}
        async with trio.open_nursery() as nursery:
            while True:
                held, pause_s = self._list_held(), _PERIOD_S
                for key in [key for key in told if key[0] not in held]:
                    del told[key]
                for address in held:
                    if (inherited := self._known.pop(address, [])) and not self._is_handed_over(address):
                        nursery.start_soon(_reset_connections, address, inherited)
                    report, cpu_s = await trio.to_thread.run_sync(_read_connections_timed, address)
                    pause_s = max(pause_s, cpu_s / _MAX_CPU_SHARE)
                    for node_id in self._list_others(address):
                        if told.get((address, node_id)) != report:
                            told[address, node_id] = report
                            nursery.start_soon(self._send_open_connections, node_id, report, told)
                await trio.sleep(pause_s)

    async def _send_open_connections(
        self, node_id: str, report: OpenConnections, told: dict[tuple[str, str], OpenConnections]
    ) -> None:
        try:
            await self._nodes.call(node_id, ADDRESS_CONNECTIONS, report)
        except GatewayError as error:
            told.pop((report.address, node_id), None)
            log.debug("connections_not_told", node=node_id, reason=str(error))


def _read_connections_timed(address: str) -> tuple[OpenConnections, float]:
    """Return the address's open connections, and the CPU seconds that reading them took.

    CPU time is used rather than wall time, because waiting 0.1 s for a core would otherwise delay the next report by 5
    s.
    """
    began_s = time.thread_time()
    return _read_connections(address), time.thread_time() - began_s


def _read_connections(address: str) -> OpenConnections:
    parsed = ipaddress.ip_address(address)
    try:
        flows = list_tcp_flows(parsed.version == 6, mentioning=[parsed.packed])
    except OSError as error:
        log.debug("connections_not_read", address=address, reason=str(error))
        flows = []
    pairs = sorted((flow.client, flow.server) for flow in flows if flow.server[0] == str(parsed))
    return OpenConnections(address, pairs[:_MAX_CONNECTIONS])


async def _reset_connections(address: str, connections: list[tuple[Endpoint, Endpoint]]) -> None:
    log.info("connections_reset", address=address, count=len(connections))
    try:
        for pause_s in _PAUSES_S:
            await trio.sleep(pause_s)
            await trio.to_thread.run_sync(send_tickle_acks, connections)
    except OSError as error:
        log.warning("connections_not_reset", address=address, reason=str(error))
