"""Finds cluster members whose IP addresses have changed, by asking each known address which node it is.

One successful contact is enough, because gossip then tells both sides where the other members are.
"""

import random
from collections.abc import Callable, Sequence

import structlog
import trio

from hivemind.cluster.peer_addresses import AddressBook
from hivemind.peer.identity import Identity
from hivemind.peer.join_client import identify_peer
from membership import Address, Membership, Peer
from runtime.peers.errors import PeerError

log = structlog.get_logger()

FIRST_PAUSE_S, MAX_PAUSE_S = 1.0, 15.0
_MAX_STORED = 5


class MovedMemberSearch:
    """Probes seed and stored addresses for missing members. `seeds` are the addresses in the `join` setting."""

    def __init__(
        self,
        identity: Identity,
        seeds: Sequence[Address],
        addresses: AddressBook,
        membership: Membership,
        *,
        has_leader: Callable[[], bool],
        rng: random.Random,
    ) -> None:
        self._identity = identity
        self._seeds = seeds
        self._addresses = addresses
        self._membership = membership
        self._has_leader = has_leader
        self._rng = rng
        self._met: dict[Address, str] = {}

    async def run(self) -> None:
        """Search whenever a member is missing, until cancelled."""
        pause_s = FIRST_PAUSE_S
        while True:
            await trio.sleep(pause_s)
            pause_s = min(2 * pause_s, MAX_PAUSE_S)
            async with trio.open_nursery() as nursery:
                for address in self._list_addresses_to_probe():
                    nursery.start_soon(self._ask, address)

    def _is_live(self, node_id: str) -> bool:
        member = self._membership.members.get(node_id)
        return member is not None and member.is_live

    def _list_addresses_to_probe(self) -> list[Address]:
        others = self._addresses.map_other_node_addresses(self._identity.node_id)
        if all(map(self._is_live, others)):
            return []
        seeds = [each for each in self._seeds if not self._is_live(self._met.get(each, ""))]
        if self._has_leader():
            return seeds
        # A DHCP server may have given the same addresses to other members.
        live = {each.endpoint for each in self._membership.members.values() if each.is_live}
        stored = sorted({*others.values(), *((host, port) for _, host, port in self._addresses.known_peers)} - live)
        return list(dict.fromkeys([*seeds, *self._rng.sample(stored, min(len(stored), _MAX_STORED))]))

    async def _ask(self, address: Address) -> None:
        try:
            met = await identify_peer(address, node_id=self._identity.node_id)
        except PeerError as error:
            log.debug("seed_not_reached", address=address, reason=str(error))
            return
        if met.cluster_id != self._identity.cluster_id:
            return
        self._met[address] = met.node_id
        if self._is_live(met.node_id):
            return
        # The response is not authenticated, but every connection to the address is.
        self._addresses.set_override(met.node_id, address)
        try:
            if (await self._membership.join([Peer(met.node_id, address)])).joined:
                log.info("member_found", node=met.node_id, address=f"{address[0]}:{address[1]}")
        finally:
            self._addresses.clear_override(met.node_id)
