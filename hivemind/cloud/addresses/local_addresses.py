"""Add cloud floating addresses to this node's interfaces, if the provider delivers them without NAT.

Every candidate node has the address configured at all times, and the provider alone decides which node receives the
packets. A failover therefore needs no help from the failed node, and packets that still reach the previous holder get a
response.
"""

import errno
import ipaddress
import math
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import structlog
import trio

from consensus import atomic_files
from consensus.model.floating_address import FloatingAddress
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cloud.addresses.node_matching import NodeNetworkReport
from runtime.addresses import interface_addresses
from runtime.addresses.conflict_probe import read_network_interfaces
from runtime.peers.rpc import Service

log = structlog.get_logger()
REPORT = Service("address.report", str, NodeNetworkReport, 2.0)
"""The peer service that returns a node's `NodeNetworkReport` for a floating address, even an unregistered one.

Before it responds, the node re-adds any addresses that are missing from its interfaces.
"""
POLL_INTERVAL_S = 5.0
"""How often to re-add addresses that a network manager removed, as systemd-networkd does when it restarts."""


class LocalFloatingAddressSync:
    """Keeps the floating addresses on this node's interfaces in sync with the replicated state.

    The addresses stay in place while the daemon restarts.

    Args:
        record: the file that lists the addresses that this node added. No other address is ever removed.
        bind: the address that the node listens on. If it is a loopback address, several nodes share this machine, and
            no interface is changed.
        caught_up: waits until the local state is up to date. Older state may lack an address that the node is serving.
    """

    def __init__(
        self, node_id: str, fsm: StateMachine, record: Path, bind: str, caught_up: Callable[[], Awaitable[None]]
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._record = record
        self._caught_up = caught_up
        self._bind = ipaddress.ip_address(bind)
        self._lock = trio.Lock()
        self._problems: dict[str, str] = {}

    async def run(self) -> None:
        """Apply changes in the replicated state to the interfaces, until cancelled."""
        # Restore the recorded addresses first: after a reboot, the holder must serve even if the cluster has no leader.
        await self._sync_interface_addresses(is_current=False)
        await self._caught_up()
        wanted, look_at_s = None, math.inf
        try:
            while True:
                inputs = self._fsm.state.select_fields("addresses", "nodes", "cloud_providers")
                now = map_local_addresses_to_interfaces(self._fsm.state, self._node_id)
                if wanted != now or trio.current_time() >= look_at_s:
                    wanted, look_at_s = now, trio.current_time() + POLL_INTERVAL_S if now else math.inf
                    await self._sync_interface_addresses()
                with trio.move_on_at(look_at_s):
                    await self._fsm.wait_for_change(**inputs)
        finally:
            # A leaving node's daemon exits as soon as the node is removed from the state, so clean up now.
            if self._node_id not in self._fsm.state.nodes:
                with trio.CancelScope(shield=True):
                    await self._sync_interface_addresses()

    async def report(self, address: str) -> NodeNetworkReport:
        """Return this node's report for a floating address. This is the handler of the `REPORT` peer service."""
        await self._sync_interface_addresses()
        problem = self._problems.get(address, "")
        if self._bind.is_loopback:
            return NodeNetworkReport(problem=problem)
        links = await trio.to_thread.run_sync(read_network_interfaces)
        return NodeNetworkReport(
            addresses=tuple(
                str(each.ip) for link in links if link.name != interface_addresses.LOOPBACK for each in link.addresses
            ),
            macs=tuple(link.mac.hex(":") for link in links if link.mac),
            bound_to="" if self._bind.is_unspecified else str(self._bind),
            problem=problem,
        )

    async def _sync_interface_addresses(self, *, is_current: bool = True) -> None:
        """Add and remove addresses to match the state.

        If `is_current` is False, only restore the recorded addresses.
        """
        async with self._lock:
            wanted = map_local_addresses_to_interfaces(self._fsm.state, self._node_id)
            if self._bind.is_loopback:
                self._problems = dict.fromkeys(wanted, "a node on a loopback address adds no address to its machine")
            elif wanted or self._record.exists():
                try:
                    self._problems = await trio.to_thread.run_sync(
                        _reconcile_kernel_addresses, wanted, self._record, is_current
                    )
                except (OSError, msgspec.DecodeError) as error:
                    log.warning("floating_addresses_not_recorded", file=str(self._record), reason=str(error))
                    self._problems = dict.fromkeys(wanted, f"cannot use {self._record}: {error}")


def map_local_addresses_to_interfaces(state: State, node_id: str) -> dict[str, str]:
    """Return the cloud floating addresses that the node must configure locally, mapped to their interfaces."""
    node = state.nodes.get(node_id)
    return {
        row.address: row.interface or interface_addresses.LOOPBACK
        for row in state.addresses.values()
        if node is not None and _is_delivered_without_nat(state, row)
        if node_id in (row.assigned_to, row.wanted_at) or row.node_selector.items() <= node.all_labels.items()
    }


def _is_delivered_without_nat(state: State, row: FloatingAddress) -> bool:
    """Return whether the provider delivers the address's packets without NAT.

    AWS and DigitalOcean translate IPv4 to a private address that the machine already has.
    """
    provider = state.cloud_providers.get(row.provider or "")
    return provider is not None and not row.suspended and (provider.provider_type == "hetzner" or row.is_ipv6)


def _reconcile_kernel_addresses(wanted: dict[str, str], record: Path, may_remove: bool) -> dict[str, str]:
    """Add and remove addresses in the kernel, and return an error for each address that could not be added.

    This call blocks. Raises OSError or DecodeError.
    """
    before = msgspec.json.decode(record.read_bytes(), type=dict[str, str]) if record.exists() else {}
    wanted = wanted if may_remove else before
    added = dict(before)
    problems = {}
    for address, interface in before.items():
        if wanted.get(address) != interface:
            try:
                if interface in dict(socket.if_nameindex()).values():
                    interface_addresses.remove_address(address, interface)
            except OSError as error:
                log.warning("floating_address_not_removed", address=address, reason=str(error))
            else:
                del added[address]
    present = {each.ip for each in interface_addresses.read_addresses()}
    missing = {address: interface for address, interface in wanted.items() if address not in present}
    # Write the record first, so that a crash cannot leave an untracked address behind.
    if (added := added | missing) != before:
        atomic_files.write(record, msgspec.json.encode(added))
    for address, interface in missing.items():
        try:
            interface_addresses.add_address(address, interface)
        except OSError as error:
            # Python reports a missing interface only as "No such device".
            reason = "no interface with this name" if error.errno == errno.ENODEV else error.strerror or error
            problems[address] = f"cannot add it to {interface}: {reason}"
    return problems
