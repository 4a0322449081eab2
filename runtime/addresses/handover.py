"""Gracefully moves a floating address from its running holder to a successor, without breaking connections.

1. The holder asks the preferred candidates in turn. The first healthy one raises its VRRP priority, and forwards the
   packets of connections that it does not know to the holder (`connections`).
2. The holder keeps the address on its loopback interface, and lowers its priority. The successor announces the address.
3. While the former holder has open connections, it renews the leases for the forwarding and the loopback address.
"""

import math
from collections.abc import Callable, Sequence

import structlog
import trio

from runtime.addresses import connection_forwarding, interface_addresses
from runtime.addresses.keepalived_config import PriorityAdjustment
from runtime.addresses.rpcs import ADDRESS_FORWARD, ADDRESS_STATUS, ForwardRequest
from runtime.addresses.vrrp_sources import VrrpSource, find_held_address
from runtime.container_access import GatewayError
from runtime.network.nft.errors import NftError
from runtime.peers.rpc import NodeRpc

log = structlog.get_logger()

TAKEOVER_S = 5.0
"""How long the successor keeps its raised priority, and how long the holder waits for it."""
MAX_LINGER_S = 600.0
"""The maximum time that open connections are kept on the former holder."""
_RENEW_S = connection_forwarding.LEASE_S / 4
_POLL_S = 0.02
_CONNECTION_POLL_S = 0.5


class AddressHandover:
    """Runs one handover of a floating address, on the node that currently holds it.

    Args:
        on_change: called when `weight` has changed, and at the end.

    Attributes:
        weight: the amount that the handover adds to this node's VRRP priority. If it is None, the node gets the usual
            lowered priority of a node that should not hold the address.
        has_succeeded: whether the successor has taken the address.
        moved: set when a successor has the address, or none was found.
        ended: set when this node has no more connections on the address.
    """

    def __init__(self, nodes: NodeRpc, address: str, site: VrrpSource, on_change: Callable[[], None]) -> None:
        self._nodes = nodes
        self._address = address
        self._site = site
        self._on_change = on_change
        self.weight: int | None = 0
        self._successor = ""
        self.has_succeeded = False
        self.moved = trio.Event()
        self.ended = trio.Event()
        self.scope = trio.CancelScope()
        """Cancel this scope to abandon the open connections."""

    async def run(self, successors: Sequence[str], on_moved: Callable[[], None]) -> None:
        """Hand the address to the first of `successors` that accepts it. If none does, VRRP priorities alone decide."""
        try:
            with self.scope:
                if await self._ask_successors_to_take_address(successors):
                    await self._move_to_successor(on_moved)
        except (GatewayError, NftError, OSError, trio.TooSlowError) as error:
            log.warning("address_handover_failed", address=self._address, reason=str(error) or "it took too long")
        finally:
            self.moved.set()
            self.ended.set()
            self._set_weight(None)

    async def _ask_successors_to_take_address(self, successors: Sequence[str]) -> bool:
        for node_id in successors:
            try:
                await self._nodes.call(node_id, ADDRESS_FORWARD, self._make_forward_request(take=True))
            except GatewayError as error:
                log.info("address_not_taken", address=self._address, node=node_id, reason=str(error))
            else:
                self._successor = node_id
                return True
        return False

    def _make_forward_request(self, *, take: bool) -> ForwardRequest:
        return ForwardRequest(self._address, self._site.source, take)

    async def _move_to_successor(self, on_moved: Callable[[], None]) -> None:
        try:
            await connection_forwarding.keep_on_loopback(self._address, self._site)
            with trio.fail_after(TAKEOVER_S):
                await self._give_up_address()
            log.info("address_handed_over", address=self._address, to=self._successor)
            self.has_succeeded = True
            self.moved.set()
            on_moved()
            with trio.move_on_after(MAX_LINGER_S):
                await self._serve_until_connections_end()
        finally:
            with trio.move_on_after(TAKEOVER_S, shield=True):
                await connection_forwarding.remove_from_loopback(self._address)

    async def _give_up_address(self) -> None:
        self._set_weight(PriorityAdjustment.RESIGNED)
        while await self._is_address_held_locally():  # noqa: ASYNC110 - another process removes it
            await trio.sleep(_POLL_S)
        # From here on, this node takes the address back if the successor fails to take it.
        self._set_weight(None)
        while not await self._is_address_held_by_node(self._successor):  # noqa: ASYNC110 - another machine adds it
            await trio.sleep(_POLL_S)

    async def _serve_until_connections_end(self) -> None:
        """Renew the leases until the last connection has ended, or this node holds the address again."""
        renew_at_s = -math.inf
        while True:
            # Sleep even before the first check, since clients may not have learned of the successor yet.
            await trio.sleep(_CONNECTION_POLL_S)
            if await self._is_address_held_locally() or not await trio.to_thread.run_sync(
                connection_forwarding.has_open_connections, self._address
            ):
                return
            if trio.current_time() >= renew_at_s:
                await self._nodes.call(self._successor, ADDRESS_FORWARD, self._make_forward_request(take=False))
                await connection_forwarding.keep_on_loopback(self._address, self._site)
                renew_at_s = trio.current_time() + _RENEW_S

    async def _is_address_held_locally(self) -> bool:
        return (
            find_held_address(self._address, await trio.to_thread.run_sync(interface_addresses.read_addresses))
            is not None
        )

    async def _is_address_held_by_node(self, node_id: str) -> bool:
        status = (await self._nodes.call(node_id, ADDRESS_STATUS, None)).get(self._address)
        return status is not None and status.held

    def _set_weight(self, weight: int | None) -> None:
        self.weight = weight
        self._on_change()
