"""Keeps this node's keepalived in sync with the cluster's floating IP addresses on LANs.

The replicated state only names the candidate nodes for an address. The candidates elect the holder with VRRP, which
needs neither a Raft quorum nor a running daemon. Before a node joins the election, it exchanges VRRP source addresses
with the other candidates, so that it hears the current holder and does not claim the address itself.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Protocol

import structlog
import trio
from msgspec.structs import replace

from consensus.model.floating_address import FloatingAddress
from consensus.model.node import Node, NodeStatus
from consensus.queries.network.domains import has_domains
from consensus.queries.network.floating_addresses import is_preferred_holder, list_candidate_nodes
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.addresses import conflict_probe, connection_forwarding, interface_addresses
from runtime.addresses.cleanup import remove_all, stop_keepalived_and_drop_addresses
from runtime.addresses.connection_reset import ConnectionResetter
from runtime.addresses.control_files import ControlFiles, SavedVrrpState
from runtime.addresses.gateway_monitor import GatewayWatch
from runtime.addresses.handover import TAKEOVER_S, AddressHandover
from runtime.addresses.interface_addresses import InterfaceAddress
from runtime.addresses.keepalived import (
    Keepalived,
    KeepalivedError,
    check_keepalived_compatibility,
    find_keepalived_executable,
)
from runtime.addresses.keepalived_config import PriorityAdjustment, VrrpInstance, render_config
from runtime.addresses.rpcs import (
    ADDRESS_FORWARD,
    ADDRESS_MEET,
    ADDRESS_PROBE,
    ADDRESS_STATUS,
    AddressStatus,
    ForwardRequest,
    ProbeRequest,
    ProbeResult,
    Sources,
)
from runtime.addresses.vrrp_sources import (
    VrrpSource,
    add_former_peers,
    choose_vrrp_source,
    find_held_address,
    list_vrrp_peer_addresses,
)
from runtime.backoff import Backoff
from runtime.container_access import EngineRefusal, GatewayError
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.network.floating_listeners import FloatingAddressWatcher
from runtime.network.nft.errors import NftError
from runtime.peers.rpc import NodeRpc

log = structlog.get_logger()

POLL_S = 1.0
DAEMON_LEASE_S = 20.0
"""How long a node keeps its addresses after its daemon has crashed or frozen.

Until then, the kernel and HAProxy keep serving with their last configuration. A longer time would let them send traffic
to replicas that have since moved.
"""
_PROXY_START_S = 15.0
"""How long HAProxy may take to start for the first domain. Without this grace period, the fastest node would take all
addresses.
"""
_EXCHANGE_RETRY_S = 3.0
_LAST_REQUESTS_S = 5.0


class Proxy(Protocol):
    """This node's HAProxy."""

    @property
    def pid_file(self) -> Path: ...

    def is_alive(self) -> bool: ...

    def close_keep_alive_connections(self) -> None:
        """Close each client connection after its next response."""


class AddressHolder:
    """Manages this node's participation in the VRRP election for each floating address.

    Args:
        caught_up: returns when the local state is up to date, or when there is no point in waiting for that.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        fsm: StateMachine,
        folder: MemoryFolder,
        proxy: Proxy,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._nodes = nodes
        self._node_id = nodes.node_id
        self._fsm = fsm
        self._changes = FloatingAddressWatcher(fsm)
        self._proxy = proxy
        self._caught_up = caught_up
        self._folder = folder
        self._controls = ControlFiles(folder)
        self._keepalived = Keepalived(folder.path)
        self._gateways = GatewayWatch(self._list_gateway_paths, self._write_vrrp_weights)
        self._updating = trio.Lock()
        self._woken, self._sources_changed = trio.Event(), trio.Event()
        self._nursery: trio.Nursery | None = None
        """Set while the local state is up to date and this node has addresses to manage."""
        self._own: list[InterfaceAddress] = []
        self._instances: dict[str, VrrpInstance] = {}
        self._told: dict[str, dict[str, str]] = {}
        self._introduced: dict[str, str] = {}
        """The VRRP source addresses that this node has tried to announce to all other candidates."""
        self._handovers: dict[str, AddressHandover] = {}
        self._succeeding_until_s: dict[str, float] = {}
        self._forwarding_until_s: dict[str, float] = {}
        self._expects_proxy_at_s = -math.inf
        self._lease_s = DAEMON_LEASE_S
        self._is_stopping = self._is_removed = False
        self._problem = ""
        self._backoff, self._retry_at_s = Backoff(first_s=1.0, last_s=10.0), -math.inf
        self._takeovers = ConnectionResetter(
            nodes,
            list_held=lambda: [address for address, is_held in self.list_address_hold_states() if is_held],
            list_others=self._list_ready_candidates,
            is_handed_over=self._forwarding_until_s.__contains__,
        )
        nodes.serve(ADDRESS_STATUS, self._report_address_statuses)
        nodes.serve(ADDRESS_PROBE, _probe_address_and_check_keepalived)
        nodes.serve(ADDRESS_MEET, self._exchange_vrrp_sources)
        nodes.serve(ADDRESS_FORWARD, self._handle_forward_request)

    async def run(self) -> None:
        """Run until cancelled. keepalived keeps running afterwards."""
        while not self._is_removed:
            if not self._has_work():
                await self._wait_for_change()
                continue
            try:
                await self._manage_keepalived()
            finally:
                self._nursery, self._handovers = None, {}

    def _has_work(self) -> bool:
        return not self._is_removed and bool(self._list_eligible_addresses() or self._controls.is_open)

    async def _wait_for_change(self) -> None:
        """Wait until the floating addresses change or, if any are on LANs, until the nodes change."""
        inputs = self._fsm.state.select_fields("addresses", "nodes")
        if not _list_lan_addresses(self._fsm.state):
            await self._changes.get_next_change_event().wait()
        await self._fsm.wait_for_change(**inputs)

    async def _manage_keepalived(self) -> None:
        """Manage keepalived until this node is no longer a candidate for any address, and holds none."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._renew_daemon_lease_forever)
            # A stale state may contain an address that has since been deleted and given to another machine.
            await self._caught_up()
            record = self._controls.load_vrrp_state()
            self._instances, self._told = record.instances, {**record.told, **self._told}
            self._introduced = {address: each.source for address, each in record.instances.items()}
            self._nursery = nursery
            await self._reconcile()
            for work in (self._announce_vrrp_sources, self._gateways.run, self._watch_state, self._takeovers.run):
                nursery.start_soon(work)
            while self._has_work():
                with trio.move_on_after(POLL_S):
                    await self._woken.wait()
                self._woken = trio.Event()
                await self._reconcile()
            nursery.cancel_scope.cancel()

    def _wake(self) -> None:
        self._woken.set()

    async def _watch_state(self) -> None:
        while True:
            await self._wait_for_change()
            self._wake()

    async def _renew_daemon_lease_forever(self) -> None:
        while True:
            if self._controls.is_open:
                self._controls.renew_daemon_lease(self._lease_s)
            await trio.sleep(POLL_S)

    def _list_eligible_addresses(self) -> list[FloatingAddress]:
        """Return the floating addresses on LANs for which this node is a candidate."""
        state = self._fsm.state
        node = state.nodes.get(self._node_id)
        if node is None or not state.addresses:
            return []
        labels = node.all_labels.items()
        return [row for row in _list_lan_addresses(state) if not row.suspended and row.node_selector.items() <= labels]

    def _list_other_candidates(self, row: FloatingAddress) -> list[Node]:
        return [node for node in list_candidate_nodes(self._fsm.state, row) if node.id != self._node_id]

    def _list_ready_candidates(self, address: str) -> list[str]:
        row = self._fsm.state.addresses.get(address)
        return (
            []
            if row is None
            else [node.id for node in self._list_other_candidates(row) if node.status is NodeStatus.READY]
        )

    def _choose_vrrp_sources(self, own: Sequence[InterfaceAddress]) -> dict[str, VrrpSource]:
        return {
            row.address: site
            for row in self._list_eligible_addresses()
            if (site := self._choose_vrrp_source(row, own)) is not None
        }

    def _choose_vrrp_source(self, row: FloatingAddress, own: Sequence[InterfaceAddress]) -> VrrpSource | None:
        state = self._fsm.state
        return choose_vrrp_source(
            row, own, state.nodes[self._node_id].facts.address, {*state.addresses, *self._instances}
        )

    def _map_vrrp_sources(self, own: Sequence[InterfaceAddress]) -> dict[str, str]:
        return {address: site.source for address, site in self._choose_vrrp_sources(own).items()}

    def _list_gateway_paths(self) -> set[tuple[str, bool]]:
        return {(each.interface, ":" in each.address) for each in self._instances.values()}

    async def _announce_vrrp_sources(self) -> None:
        """Send this node's VRRP source addresses to every other candidate, and again whenever they change."""
        known: dict[str, dict[str, str]] = {}

        async def meet(node_id: str, sources: dict[str, str]) -> None:
            try:
                self._record_peer_vrrp_sources(
                    await self._nodes.call(node_id, ADDRESS_MEET, Sources(self._node_id, sources))
                )
            except GatewayError as error:
                log.debug("candidate_not_met", node=node_id, reason=str(error))
            else:
                known[node_id] = sources

        while True:
            self._sources_changed, sources = trio.Event(), self._map_vrrp_sources(self._own)
            others = {node.id for row in self._list_eligible_addresses() for node in self._list_other_candidates(row)}
            known = {node_id: named for node_id, named in known.items() if node_id in others and named == sources}
            async with trio.open_nursery() as nursery:
                for node_id in others - known.keys():
                    nursery.start_soon(meet, node_id, sources)
            if self._introduced != sources:
                self._introduced = sources
                self._wake()
            with trio.move_on_after(_EXCHANGE_RETRY_S):
                await self._sources_changed.wait()

    def _record_peer_vrrp_sources(self, sources: Sources) -> None:
        """Record another node's VRRP source addresses.

        A source that is no longer listed is kept, since the node's link may be down only briefly.
        """
        known = self._told.get(sources.node_id, {})
        kept = {address: source for address, source in known.items() if address in self._fsm.state.addresses}
        self._told[sources.node_id] = kept | sources.by_address

    async def _exchange_vrrp_sources(self, sources: Sources) -> Sources:
        self._record_peer_vrrp_sources(sources)
        await self._reconcile()
        return Sources(
            self._node_id, self._map_vrrp_sources(await trio.to_thread.run_sync(interface_addresses.read_addresses))
        )

    async def _reconcile(self) -> None:
        """Bring keepalived in sync with the state. A failure is recorded as the problem of all addresses."""
        async with self._updating:
            if self._nursery is None or self._is_removed:
                return
            self._own = await trio.to_thread.run_sync(interface_addresses.read_addresses)
            if trio.current_time() < self._retry_at_s:
                return
            try:
                await self._apply_keepalived_config(self._nursery)
            except (KeepalivedError, NftError, OSError) as error:
                if str(error) != self._problem:
                    log.warning("addresses_not_held", reason=str(error))
                self._problem, self._retry_at_s = str(error), trio.current_time() + self._backoff.next_delay_s()
            else:
                self._problem = ""
                self._backoff.reset()

    async def _apply_keepalived_config(self, nursery: trio.Nursery) -> None:
        if not self._keepalived.is_running():
            await self._release_addresses()
        self._start_handovers(nursery)
        instances = self._plan_vrrp_instances()
        if not instances:
            await self._stop_and_remove_files()
            return
        find_keepalived_executable()
        self._controls.open()
        self._controls.renew_daemon_lease(self._lease_s)
        self._controls.set_proxy_pid_file(self._proxy.pid_file if self._should_proxy_be_running() else None)
        self._controls.set_priority_weights(
            {address: self._compute_vrrp_weight(each) for address, each in instances.items()}
        )
        # Save the record first, so that the next daemon knows every address that keepalived may have added.
        self._told = {node_id: told for node_id, told in self._told.items() if node_id in self._fsm.state.nodes}
        self._controls.save_vrrp_state(SavedVrrpState(self._instances | instances, self._told))
        await self._keepalived.start_or_reload(render_config(list(instances.values()), self._controls.path))
        self._instances = instances
        self._keepalived.truncate_log()
        await self._delete_expired_forwarding_rules(trio.current_time())

    def _plan_vrrp_instances(self) -> dict[str, VrrpInstance]:
        state, instances = self._fsm.state, {}
        for address, site in self._choose_vrrp_sources(self._own).items():
            row = state.addresses[address]
            # keepalived would take away an address that is the machine's own.
            if self._find_unmanaged_address(address, self._own) is not None:
                continue
            if self._introduced.get(address) != site.source:
                self._sources_changed.set()
                continue
            peers = list_vrrp_peer_addresses(address, site, self._list_other_candidates(row), self._told, self._own)
            instances[address] = VrrpInstance(
                address=address,
                router_id=row.router_id,
                interface=site.interface,
                source=site.source,
                peers=add_former_peers(peers, site, self._instances.get(address)),
            )
        # A node that has lost its label stays in the election until it has handed the address over.
        moving = (address for address, handover in self._handovers.items() if not handover.moved.is_set())
        return {address: self._instances[address] for address in moving if address in self._instances} | instances

    def _find_unmanaged_address(self, address: str, own: Sequence[InterfaceAddress]) -> InterfaceAddress | None:
        """Return this machine's interface entry for the floating address, if the entry is foreign, or else None.

        It is foreign if something other than this node's keepalived added it.
        """
        holding = find_held_address(address, own)
        # Until the previous daemon's saved state is loaded, any address without a subnet may be keepalived's.
        may_be_ours = address in self._instances or self._nursery is None
        return None if holding is None or (holding.is_host_address and may_be_ours) else holding

    async def _release_addresses(self) -> None:
        """Stop keepalived. If it was killed, remove its leftover addresses, which another node holds by now."""
        for orphan in await stop_keepalived_and_drop_addresses(self._keepalived, self._instances):
            log.warning("orphaned_address_removed", address=orphan.ip, interface=orphan.interface)
        self._own = await trio.to_thread.run_sync(interface_addresses.read_addresses)

    async def _stop_and_remove_files(self) -> None:
        """Stop keepalived.

        Its files are kept while a handover has open connections, so this component keeps running.
        """
        if self._controls.is_open:
            await self._release_addresses()
            self._instances = {}
            await self._delete_expired_forwarding_rules(math.inf)
            if all(handover.ended.is_set() for handover in self._handovers.values()):
                self._controls.remove()

    def _should_proxy_be_running(self) -> bool:
        if not has_domains(self._fsm.state):
            self._expects_proxy_at_s = trio.current_time() + _PROXY_START_S
        elif self._proxy.is_alive():
            self._expects_proxy_at_s = -math.inf
        return trio.current_time() >= self._expects_proxy_at_s

    def _is_willing_to_hold(self, address: str) -> bool:
        is_candidate = any(row.address == address for row in self._list_eligible_addresses())
        return is_candidate and not self._is_stopping and is_preferred_holder(self._fsm.state.nodes[self._node_id])

    def _compute_vrrp_weight(self, instance: VrrpInstance) -> int:
        handover = self._handovers.get(instance.address)
        if handover is not None and handover.weight is not None:
            return handover.weight
        weight = (
            PriorityAdjustment.NO_GATEWAY
            if self._gateways.is_router_unreachable((instance.interface, ":" in instance.address))
            else 0
        )
        if not self._is_willing_to_hold(instance.address):
            return weight + PriorityAdjustment.UNWILLING
        is_successor = trio.current_time() < self._succeeding_until_s.get(instance.address, -math.inf)
        return weight + (PriorityAdjustment.SUCCESSOR if is_successor else 0)

    def _write_vrrp_weights(self) -> None:
        if self._controls.is_open:
            self._controls.set_priority_weights(
                {address: self._compute_vrrp_weight(each) for address, each in self._instances.items()}
            )

    def _on_handover_change(self) -> None:
        self._write_vrrp_weights()
        self._wake()

    def _start_handovers(self, nursery: trio.Nursery) -> None:
        """Start a handover for each address that this node holds but should give up.

        Each handover is tried once. If it finds no successor, the next healthy node wins by priority.
        """
        for address, handover in list(self._handovers.items()):
            if address not in self._fsm.state.addresses:
                handover.scope.cancel()
            may_repeat = handover.has_succeeded or address not in self._instances or self._is_willing_to_hold(address)
            if handover.ended.is_set() and may_repeat:
                del self._handovers[address]
        for address, instance in self._instances.items():
            row = self._fsm.state.addresses.get(address)
            if row is None or address in self._handovers or self._is_willing_to_hold(address):
                continue
            if find_held_address(address, self._own) is not None:
                others = self._list_other_candidates(row)
                successors = [
                    each.id for each in others if is_preferred_holder(each) and each.status is NodeStatus.READY
                ]
                site = VrrpSource(instance.interface, instance.source)
                self._handovers[address] = handover = AddressHandover(
                    self._nodes, address, site, self._on_handover_change
                )
                nursery.start_soon(handover.run, successors, self._proxy.close_keep_alive_connections)

    async def _handle_forward_request(self, request: ForwardRequest) -> None:
        address, instance = request.address, self._instances.get(request.address)
        if instance is None:
            raise EngineRefusal(f"node {self._node_id} is not a candidate for {address}")
        try:
            if request.take and (problem := next(self._list_reasons_not_to_hold(address, self._own), "")):
                raise EngineRefusal(problem)
            async with self._updating:
                await connection_forwarding.forward_to_former_holder(address, instance.interface, request.source)
                self._forwarding_until_s[address] = trio.current_time() + connection_forwarding.LEASE_S
            if request.take:
                self._succeeding_until_s[address] = trio.current_time() + TAKEOVER_S
                self._write_vrrp_weights()
        except (NftError, OSError) as error:
            raise EngineRefusal(str(error)) from error

    async def _delete_expired_forwarding_rules(self, until_s: float) -> None:
        """Delete the forwarding rules whose lease has ended by `until_s`."""
        for address in [address for address, end_s in self._forwarding_until_s.items() if end_s <= until_s]:
            del self._forwarding_until_s[address]
            self._succeeding_until_s.pop(address, None)
            await connection_forwarding.end_forwarding(address)

    async def _report_address_statuses(self, _: None) -> dict[str, AddressStatus]:
        if not (self._instances or _list_lan_addresses(self._fsm.state)):
            return {}
        own = await trio.to_thread.run_sync(interface_addresses.read_addresses)
        sites, report = self._choose_vrrp_sources(own), {}
        candidacies = {row.address for row in self._list_eligible_addresses()}
        for address in {*self._instances, *(row.address for row in _list_lan_addresses(self._fsm.state))}:
            holding = find_held_address(address, own)
            if holding is not None or address in candidacies:
                place = holding or sites.get(address)
                report[address] = AddressStatus(
                    held=holding is not None,
                    interface="" if place is None else place.interface,
                    problem=next(self._list_reasons_not_to_hold(address, own), ""),
                )
        return report

    def _list_reasons_not_to_hold(self, address: str, own: Sequence[InterfaceAddress]) -> Iterator[str]:
        """Yield the reasons why this node cannot hold the address, or should hold it only as a last resort.

        The worst reason comes first.
        """
        row = next((row for row in self._list_eligible_addresses() if row.address == address), None)
        if row is None:
            yield "the node is not a candidate"
            return
        site, foreign = self._choose_vrrp_source(row, own), self._find_unmanaged_address(address, own)
        if foreign is not None:
            yield f"the machine has {foreign.address} as an address of its own on {foreign.interface}"
        if site is None:
            on_named = f"the machine has no IPv{6 if row.is_ipv6 else 4} address on {row.interface}"
            yield on_named if row.interface else "the machine has no interface with a subnet that contains the address"
            return
        if self._problem:
            yield self._problem
        if not interface_addresses.has_carrier(site.interface):
            yield f"the link of {site.interface} is down"
        if address not in self._instances or not self._keepalived.is_running():
            yield "keepalived is starting"
        if has_domains(self._fsm.state) and not self._proxy.is_alive():
            yield "HAProxy does not run"
        if self._gateways.is_router_unreachable((site.interface, row.is_ipv6)):
            yield f"the router on {site.interface} no longer responds"
        if not self._is_willing_to_hold(address):
            yield "the node is drained, in maintenance or shutting down"

    def list_address_hold_states(self) -> list[tuple[str, bool]]:
        """Return (address, was held at the last poll) for each address for which this node is a candidate."""
        return [
            (row.address, find_held_address(row.address, self._own) is not None)
            for row in self._list_eligible_addresses()
        ]

    @property
    def is_in_election(self) -> bool:
        return bool(self._instances or self._handovers)

    def keep_addresses_through_restart(self, grace_s: float) -> None:
        """Keep the addresses for `grace_s` after this daemon exits, to cover a planned restart."""
        self._lease_s = max(grace_s, DAEMON_LEASE_S)
        if self._controls.is_open:
            self._controls.renew_daemon_lease(self._lease_s)

    async def hand_over_all_addresses(self) -> None:
        """Hand over all addresses and let open requests finish, before the machine shuts down or leaves the cluster."""
        self._is_stopping = True
        await self._reconcile()
        handovers = list(self._handovers.values())
        with trio.move_on_after(2 * TAKEOVER_S):
            for handover in handovers:
                await handover.moved.wait()
        with trio.move_on_after(_LAST_REQUESTS_S):
            for handover in handovers:
                await handover.ended.wait()

    async def remove(self) -> None:
        """Stop keepalived permanently and remove its addresses and files, after this node has left the cluster."""
        await self.hand_over_all_addresses()
        async with self._updating:
            self._is_removed = True
            for handover in self._handovers.values():
                handover.scope.cancel()
                await handover.ended.wait()
            try:
                await remove_all(self._folder)
                await self._delete_expired_forwarding_rules(math.inf)
            except (NftError, OSError) as error:
                log.warning("addresses_not_removed", reason=str(error))
            self._instances = {}


def _list_lan_addresses(state: State) -> list[FloatingAddress]:
    return [row for _, row in sorted(state.addresses.items()) if row.provider is None]


async def _probe_address_and_check_keepalived(request: ProbeRequest) -> ProbeResult:
    result = await conflict_probe.probe_for_address_conflict(request)
    try:
        await check_keepalived_compatibility()
    except (KeepalivedError, OSError) as error:
        return replace(result, problem=str(error))
    return result
