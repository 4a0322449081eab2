"""The overlay driver's interface to the kernel's network configuration.

It covers netlink requests (run in threads), the iptables and WireGuard programs, and kernel notifications.
"""

import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Protocol

import trio
from msgspec.structs import replace

from consensus.model.overlay_network import Capability
from runtime.network.overlay import (
    capabilities,
    deletion_notifications,
    external_commands,
    netlink_reader,
    netlink_writer,
    wireguard,
)
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.kernel_changes import AddWireguard, AnyChange, ConfigureWireguard, NetlinkChange
from runtime.network.overlay.kernel_state import KernelState
from runtime.network.overlay.plan import WIREGUARD
from runtime.network.overlay.wireguard_keys import TunnelKey

# linux/netlink.h, linux/rtnetlink.h, linux/netfilter/nfnetlink.h
_NETLINK_ROUTE, _NETLINK_NETFILTER = 0, 12
_SOL_NETLINK, _ADD_MEMBERSHIP = 270, 1
_ROUTE_GROUPS = {"link": 1, "neighbour": 3, "address": 5, "route": 7}
_NFTABLES_GROUP = 7
_DATAGRAM_BYTES = 65536
_FORWARDING = Path("/proc/sys/net/ipv4/ip_forward")
_IPV4 = Path("/proc/sys/net/ipv4/conf")
_IPV6 = Path("/proc/sys/net/ipv6/conf")
_LOCK_WAIT_S = 5


class Kernel(Protocol):
    """The kernel operations that the overlay driver needs. All methods raise OverlayError."""

    async def capabilities(self) -> tuple[Capability, ...]: ...
    async def read_state(self) -> KernelState: ...
    async def apply(self, changes: Sequence[AnyChange]) -> None:
        """Apply the changes in order, stopping at the first failure."""
        ...

    async def reattach_containers(self, pids: Iterable[int]) -> int:
        """Reconnect containers to the bridge, given their main `pids`, and return how many were reconnected."""
        ...

    async def enable_ip_forwarding(self, *, ipv6: bool = False) -> None:
        """Enable IP forwarding, as Docker does."""
        ...

    async def has_strict_rp_filter(self, link: str) -> bool:
        """Return whether the link drops packets whose replies would leave by another link (rp_filter 1, RFC 3704)."""
        ...

    async def dump_iptables(self, *, ipv6: bool = False) -> str:
        """Return the output of iptables-save or, with `ipv6`, of ip6tables-save."""
        ...

    async def run_iptables_restore(self, text: str, *, ipv6: bool = False) -> None: ...

    async def watch(self, on_loss: Callable[[], None]) -> None:
        """Call `on_loss` whenever a link, route or rule of the overlay may have been deleted, until cancelled."""
        ...


class HostKernel:
    """The `Kernel` implementation for this machine. `key` is this node's WireGuard key pair."""

    def __init__(self, key: TunnelKey) -> None:
        self._key = key
        self._endpoints: dict[str, str] = {}

    async def capabilities(self) -> tuple[Capability, ...]:
        return await capabilities.detect_capabilities()

    async def read_state(self) -> KernelState:
        state = await trio.to_thread.run_sync(netlink_reader.read_state)
        if WIREGUARD not in state.links:
            return state
        return replace(state, wireguard=await wireguard.read(WIREGUARD, self._endpoints))

    async def apply(self, changes: Sequence[AnyChange]) -> None:
        batch: list[NetlinkChange] = []
        for change in changes:
            if not isinstance(change, AddWireguard | ConfigureWireguard):
                batch.append(change)
                continue
            await trio.to_thread.run_sync(netlink_writer.apply, tuple(batch))
            batch.clear()
            if isinstance(change, AddWireguard):
                await wireguard.add_interface(change)
            else:
                await wireguard.configure(change, self._key)
                self._endpoints = {peer.public_key: peer.endpoint for peer in change.peers}
        await trio.to_thread.run_sync(netlink_writer.apply, tuple(batch))

    async def reattach_containers(self, pids: Iterable[int]) -> int:
        return await trio.to_thread.run_sync(netlink_writer.reattach_containers, tuple(pids))

    async def enable_ip_forwarding(self, *, ipv6: bool = False) -> None:
        await trio.to_thread.run_sync(_enable_ipv4_forwarding)
        if ipv6:
            await trio.to_thread.run_sync(_enable_ipv6_forwarding)

    async def has_strict_rp_filter(self, link: str) -> bool:
        return await trio.to_thread.run_sync(_has_strict_rp_filter, link)

    async def dump_iptables(self, *, ipv6: bool = False) -> str:
        return await external_commands.run(["ip6tables-save" if ipv6 else "iptables-save"])

    async def run_iptables_restore(self, text: str, *, ipv6: bool = False) -> None:
        command = "ip6tables-restore" if ipv6 else "iptables-restore"
        await external_commands.run([command, "--noflush", "--wait", str(_LOCK_WAIT_S)], text)

    async def watch(self, on_loss: Callable[[], None]) -> None:
        has_link_loss = partial(deletion_notifications.reports_link_or_route_deletion, name_of=_link_name)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                _watch_netlink_groups, _NETLINK_ROUTE, tuple(_ROUTE_GROUPS.values()), has_link_loss, on_loss
            )
            nursery.start_soon(
                _watch_netlink_groups,
                _NETLINK_NETFILTER,
                (_NFTABLES_GROUP,),
                deletion_notifications.reports_rule_deletion,
                on_loss,
            )


def _enable_ipv4_forwarding() -> None:
    try:
        if _FORWARDING.read_text().strip() != "1":
            _FORWARDING.write_text("1")
    except OSError as error:
        raise OverlayError(f"cannot set net.ipv4.ip_forward: {error.strerror}") from error


def _has_strict_rp_filter(link: str) -> bool:
    """Return whether rp_filter is strict on `link`.

    The kernel uses the higher of the link's setting and the setting for `all` (ip-sysctl.rst).
    """
    try:
        return max(int((_IPV4 / name / "rp_filter").read_text()) for name in ("all", link)) == 1
    except OSError as error:
        raise OverlayError(f"cannot read net.ipv4.conf.{link}.rp_filter: {error.strerror}") from error


def _enable_ipv6_forwarding() -> None:
    """Enable IPv6 forwarding.

    With forwarding on, links ignore router advertisements unless accept_ra is 2 (ip-sysctl.rst). So links that accepted
    them are set to 2.
    """
    try:
        if (_IPV6 / "all/forwarding").read_text().strip() == "1":
            return
        for setting in _IPV6.glob("*/accept_ra"):
            with suppress(FileNotFoundError):  # The links of containers come and go.
                if setting.parent.name != "all" and setting.read_text().strip() == "1":
                    setting.write_text("2")
        (_IPV6 / "all/forwarding").write_text("1")
    except OSError as error:
        raise OverlayError(f"cannot enable IPv6 forwarding: {error.strerror}") from error


def _link_name(index: int) -> str | None:
    try:
        return socket.if_indextoname(index)
    except OSError:
        return None


async def _watch_netlink_groups(
    protocol: int, groups: Iterable[int], is_loss: Callable[[bytes], bool], on_loss: Callable[[], None]
) -> None:
    """Subscribe to netlink multicast groups, and call `on_loss` for each datagram that `is_loss` accepts."""
    try:
        raw = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, protocol)
    except OSError:
        # This kernel has no nftables. The driver's regular checks find lost rules.
        return
    with raw:
        raw.bind((0, 0))
        for group in groups:
            raw.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, group)
        while True:
            await trio.lowlevel.wait_readable(raw)
            for datagram in _read_queued_datagrams(raw):
                if datagram is None or is_loss(datagram):
                    on_loss()


def _read_queued_datagrams(raw: socket.socket) -> Iterator[bytes | None]:
    """Yield the queued datagrams, and None wherever the kernel dropped some because the queue was full."""
    while True:
        try:
            yield raw.recv(_DATAGRAM_BYTES)
        except BlockingIOError:
            return
        except OSError:
            yield None
