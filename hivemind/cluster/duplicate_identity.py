"""Rejects a second daemon with a running node's identity, such as a booted VM snapshot, and raises an alert.

A certificate identifies a node, not a machine, so the connection handshake also carries a boot ID, which identifies one
run of the daemon. If this node knows another boot ID for that node, it probes whether that daemon still responds.
`hivemind.lifecycle.cloned_machine_check` implements the rejected side.
"""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

import structlog
import trio
from msgspec import Struct

from consensus import clock
from consensus.log.errors import Unavailable
from consensus.model.alert import AlertKind, Severity
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import RETRY_S, try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.cluster import gossip_meta
from hivemind.cluster.peer_addresses import AddressBook
from hivemind.peer.channel import PeerChannel
from hivemind.peer.messages import DUPLICATE, NAME_IN_USE, Claim, Refused
from membership import Address, Member
from runtime.peers.errors import PeerError, PeerRefusal

log = structlog.get_logger()

SERVICE = "node.boot"
PROBE_TIMEOUT_S = 1.0
"""Probe timeout. It is well below the timeout of the connection whose handshake waits for the probe."""
_CONFIRM_TIMEOUT_S = 0.5
"""Timeout for confirming the local state. It is below the time that a starting daemon waits for a rejection."""
_PROBE_BACKOFF_S = 10.0
"""How long an address that did not respond is exempt from further probes."""


class _CachedNegativeProbe(Struct, frozen=True):
    """The cached result of a probe that found no second daemon.

    `boot_id` is the boot ID claimed in the handshake. `is_same` says whether that same daemon responded at the probed
    address.
    """

    boot_id: str
    is_same: bool
    until_s: float


def describe_duplicate(node_id: str, running: Address, second: Address) -> str:
    return (
        f"node {node_id} is running at {running[0]}:{running[1]}, and a second machine with its identity has started"
        f" at {second[0]}:{second[1]}"
    )


class DuplicateIdentityGuard:
    """Checks the handshakes of other nodes for duplicate identities.

    `boot_id` identifies this run of the daemon, and `members` is the live gossip view. `read_barrier` returns once the
    leader has confirmed that the local state is current, or raises `Unavailable`.
    """

    def __init__(
        self,
        boot_id: str,
        channel: PeerChannel,
        addresses: AddressBook,
        members: Mapping[str, Member],
        fsm: StateMachine,
        proposer: Proposer,
        *,
        read_barrier: Callable[[], Awaitable[None]],
    ) -> None:
        self._read_barrier = read_barrier
        self._boot_id = boot_id
        self._channel = channel
        self._addresses = addresses
        self._members = members
        self._fsm = fsm
        self._proposer = proposer
        self._probes: dict[tuple[str, Address], _CachedNegativeProbe] = {}
        self._unreported: dict[str, str] = {}
        self._found = trio.Event()
        channel.serve(SERVICE, self._serve_boot_id)
        channel.register_duplicate_node_check(self.check_handshake, self._on_duplicate)

    async def _serve_boot_id(self, peer: str, body: object) -> str:
        return self._boot_id

    async def check_handshake(self, node_id: str, claim: Claim, source: str) -> Refused | None:
        """Check a handshake from the IP address `source`. Return the rejection, or None to accept it."""
        others = self._list_other_boot_addresses(node_id, claim)
        for address in others:
            if await self._has_other_daemon(node_id, address, claim):
                # A clone whose settings have a fixed `advertise` claims the address of its original.
                second = (source, claim.port) if claim.address == address else claim.address
                code = DUPLICATE if await self._is_rejected_permanently(node_id, claim) else NAME_IN_USE
                return Refused(code, describe_duplicate(node_id, address, second))
        member = self._members.get(node_id)
        if member is None or not member.is_live or member.endpoint == claim.address:
            return None
        probe = self._probes.get((node_id, member.endpoint))
        if member.endpoint not in others or (probe is not None and probe.is_same):
            return None
        # Its daemon may be slow. If the node has moved, gossip declares the old address dead within seconds.
        return Refused(NAME_IN_USE, f"node {node_id} is still considered alive at {member.address}:{member.port}")

    async def _is_rejected_permanently(self, node_id: str, claim: Claim) -> bool:
        """Return whether the connecting daemon must be rejected permanently.

        Of two daemons, the one recorded in the replicated state stays. The local state is confirmed with the leader
        first, because a member with stale state could otherwise terminate the daemon of a legitimate replacement
        machine.
        """
        with trio.move_on_after(_CONFIRM_TIMEOUT_S), suppress(Unavailable):
            # Only a starting daemon connects to its own node id, so this rejection interrupts nothing.
            if node_id != self._channel.node_id:
                await self._read_barrier()
            node = self._fsm.state.nodes.get(node_id)
            return node is None or node.boot_id != claim.boot_id
        return False

    def _list_other_boot_addresses(self, node_id: str, claim: Claim) -> list[Address]:
        """Return the addresses at which gossip or the replicated state lists the node with a different boot ID."""
        runs: list[tuple[Address | None, str]] = []
        if (member := self._members.get(node_id)) is not None and member.is_live:
            meta = gossip_meta.unpack(member.meta)
            runs.append((member.endpoint, "" if meta is None else meta.boot_id))
        node = self._fsm.state.nodes.get(node_id)
        runs.append((self._addresses.find_stored(node_id), "" if node is None else node.boot_id))
        return list(dict.fromkeys(address for address, boot_id in runs if address and boot_id != claim.boot_id))

    async def _has_other_daemon(self, node_id: str, address: Address, claim: Claim) -> bool:
        if node_id == self._channel.node_id:
            return claim.boot_id != self._boot_id
        known = self._probes.get((node_id, address))
        if known is not None and known.boot_id == claim.boot_id and trio.current_time() < known.until_s:
            return False
        try:
            boot_id = await self._channel.call_at_address(address, node_id, SERVICE, timeout_s=PROBE_TIMEOUT_S)
        except PeerError as error:
            # An older version lacks the service, and sends no claims either.
            if isinstance(error, PeerRefusal) and error.code == "unknown_service":
                return True
            self._probes[node_id, address] = _CachedNegativeProbe(
                claim.boot_id, False, trio.current_time() + _PROBE_BACKOFF_S
            )
            return False
        if boot_id == claim.boot_id:
            self._probes[node_id, address] = _CachedNegativeProbe(claim.boot_id, True, math.inf)
        return bool(boot_id != claim.boot_id)

    def _on_duplicate(self, node_id: str, fact: str) -> None:
        self._unreported[node_id] = fact
        self._found.set()

    async def run(self) -> None:
        """Raise an alert for each detected duplicate, as soon as there is a leader. Runs until cancelled."""
        while True:
            await self._found.wait()
            self._found = trio.Event()
            for node_id, fact in list(self._unreported.items()):
                if await self._raise_alert(node_id, fact):
                    del self._unreported[node_id]
                else:
                    self._found.set()
            await trio.sleep(RETRY_S)

    async def _raise_alert(self, node_id: str, fact: str) -> bool:
        kind = AlertKind.NODE_CLONED
        message = (
            f"{fact}. The second one was rejected. Shut it down or empty its data directory, and run `hivemind alert"
            f" ack {kind.get_lifecycle_id(node_id)}`. To keep it instead, see `hivemind help recovery`"
        )
        problem = ObservedProblem(Severity.WARNING, f"node/{node_id}", message)
        return await try_propose_all(
            self._proposer, reconcile_alert(self._fsm.state, kind, node_id, problem, clock.now_s())
        )
