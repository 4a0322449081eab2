"""Puts the floating addresses that a provider delivers untranslated on an interface of this node.

Every candidate has such an address all the time, and the provider alone decides which of them gets the packets. So a
move needs nothing from the node that has died, and packets that still reach the last holder are answered.
"""

from __future__ import annotations

import ipaddress
import math
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import structlog
import trio

from consensus import durable
from consensus.model.address import FloatingAddress
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from hivemind.cloud.addresses.hosts import NodeReport
from runtime.addresses import kernel
from runtime.addresses.probe import read_links
from runtime.peers.nodes import Service

log = structlog.get_logger()
REPORT = Service("address.report", str, NodeReport, 2.0)
"""Takes a floating address, which need not exist yet. The node first adds those that its kernel has lost."""
LOOK_S = 5.0
"""How soon an address is added again that a network manager has removed, as systemd-networkd does when it restarts."""


class AddressLinks:
    """Keeps this node's interfaces in line with the state. The addresses stay while the daemon restarts.

    Args:
        record: the file that lists what this node has added. It removes no other address.
        bind: the address at which the node listens. Nodes on loopback share a machine, so they leave it alone.
        caught_up: returns when the state is current. An older one may lack an address that the node is serving.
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
        """Follow the state until cancelled."""
        # After a reboot, the holder must answer even if the cluster has no leader.
        await self._update(is_current=False)
        await self._caught_up()
        wanted, look_at_s = None, math.inf
        try:
            while True:
                inputs = self._fsm.state.select("addresses", "nodes", "cloud_providers")
                now = list_local_addresses(self._fsm.state, self._node_id)
                if wanted != now or trio.current_time() >= look_at_s:
                    wanted, look_at_s = now, trio.current_time() + LOOK_S if now else math.inf
                    await self._update()
                with trio.move_on_at(look_at_s):
                    await self._fsm.wait_for_change(**inputs)
        finally:
            # The daemon of a node that leaves ends as soon as the state says so.
            if self._node_id not in self._fsm.state.nodes:
                with trio.CancelScope(shield=True):
                    await self._update()

    async def report(self, address: str) -> NodeReport:
        """Serve REPORT."""
        await self._update()
        problem = self._problems.get(address, "")
        if self._bind.is_loopback:
            return NodeReport(problem=problem)
        links = await trio.to_thread.run_sync(read_links)
        return NodeReport(
            addresses=tuple(str(each.ip) for link in links if link.name != kernel.LOOPBACK for each in link.addresses),
            macs=tuple(link.mac.hex(":") for link in links if link.mac),
            bound_to="" if self._bind.is_unspecified else str(self._bind),
            problem=problem,
        )

    async def _update(self, *, is_current: bool = True) -> None:
        """Add and remove addresses. Unless the state `is_current`, all that this node has added are wanted."""
        async with self._lock:
            wanted = list_local_addresses(self._fsm.state, self._node_id)
            if self._bind.is_loopback:
                self._problems = dict.fromkeys(wanted, "a node on a loopback address adds no address to its machine")
            elif wanted or self._record.exists():
                try:
                    self._problems = await trio.to_thread.run_sync(_reconcile, wanted, self._record, is_current)
                except (OSError, msgspec.DecodeError) as error:
                    log.warning("floating_addresses_not_recorded", file=str(self._record), reason=str(error))
                    self._problems = dict.fromkeys(wanted, f"cannot use {self._record}: {error}")


def list_local_addresses(state: State, node_id: str) -> dict[str, str]:
    """Return the addresses of providers that the node needs, each with its interface."""
    node = state.nodes.get(node_id)
    return {
        row.address: row.interface or kernel.LOOPBACK
        for row in state.addresses.values()
        if node is not None and _arrives_untranslated(state, row)
        if node_id in (row.assigned_to, row.wanted_at) or row.node_selector.items() <= node.all_labels.items()
    }


def _arrives_untranslated(state: State, row: FloatingAddress) -> bool:
    """AWS and DigitalOcean translate IPv4 to a private address that the machine has anyway."""
    provider = state.cloud_providers.get(row.provider or "")
    return provider is not None and not row.suspended and (provider.provider_type == "hetzner" or row.is_ipv6)


def _reconcile(wanted: dict[str, str], record: Path, may_remove: bool) -> dict[str, str]:
    """Add and remove addresses, and return why some are missing, by address. Blocks. Raises OSError, DecodeError."""
    before = msgspec.json.decode(record.read_bytes(), type=dict[str, str]) if record.exists() else {}
    wanted = wanted if may_remove else before
    added = dict(before)
    problems = {}
    for address, interface in before.items():
        if wanted.get(address) != interface:
            try:
                if interface in dict(socket.if_nameindex()).values():
                    kernel.remove_address(address, interface)
            except OSError as error:
                log.warning("floating_address_not_removed", address=address, reason=str(error))
            else:
                del added[address]
    present = {each.ip for each in kernel.read_addresses()}
    missing = {address: interface for address, interface in wanted.items() if address not in present}
    # Recorded first, so that a crash leaves no address that nobody removes.
    if (added := added | missing) != before:
        durable.write(record, msgspec.json.encode(added))
    for address, interface in missing.items():
        try:
            kernel.add_address(address, interface)
        except OSError as error:
            problems[address] = f"cannot add it to {interface}: {error.strerror or error}"
    return problems
