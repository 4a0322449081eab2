"""Resets the TCP connections whose server can no longer do so, because it is off or fenced.

A client accepts a reset only with the exact sequence number, which nobody here knows. But it answers a segment with a
wrong number by an acknowledgement with the right one (RFC 9293, 3.10.7.4), and the kernel turns that into the reset. So
this also reaches a client that only waits. CTDB calls such a segment a tickle.
"""

from __future__ import annotations

import ipaddress
import secrets
import socket
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import trio

from runtime.network.nft.conntrack import TcpFlow, delete_tcp_flows, list_tcp_flows
from runtime.network.nft.nft import Nft
from runtime.network.packets import Endpoint, encode_ack

Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network

TABLE = "hivemind_resets"
_REJECT_S = 60
"""For a client whose connection is still being opened, and that repeats its first packet at growing intervals."""
_MOST_DOUBTED = 10_000
_TICKLE_MARK = 0x686D7273


async def reset_connections(backends: Collection[Subnet], list_spared: Callable[[], Collection[str]] = tuple) -> int:
    """Reset the connections that this machine passes on or makes to `backends`, and return their number.

    Connections to the addresses of `list_spared` only get a tickle, and are not counted. They go on if the server at
    the address knows them, and otherwise it resets them. Raises NftError and OSError.
    """
    found = await trio.to_thread.run_sync(_find_flows, backends)
    # Only now, so that it has the replicas that have started, and got a connection, in the meantime.
    spared = list_spared()
    flows = [flow for flow in found if flow.backend[0] not in spared]
    doubted = [flow for flow in found if flow.backend[0] in spared and flow.is_answered][:_MOST_DOUBTED]
    # The entry of an attempt outlasts it by two minutes, and would lead the next connection from its port astray, too.
    # Without it, the attempt's next packet gets a backend that serves.
    attempts = {flow for flow in flows if not flow.is_answered and flow.backend != flow.server}
    if attempts:
        await trio.to_thread.run_sync(delete_tcp_flows, attempts)
    broken = [flow for flow in flows if flow not in attempts]
    if broken or doubted:
        await Nft().run_script(_render_rejection(broken))
        await trio.to_thread.run_sync(tickle, [(flow.client, flow.server) for flow in (*broken, *doubted)])
    return len(flows)


async def remove_rules() -> None:
    """Raises NftError."""
    await Nft().run_script(f"table inet {TABLE}\ndelete table inet {TABLE}\n")


def tickle(connections: Iterable[tuple[Endpoint, Endpoint]]) -> None:
    """Make the client of each pair of client and server send a packet. Needs root, blocks, and raises OSError."""
    for client, server in connections:
        family = socket.AF_INET6 if ":" in client[0] else socket.AF_INET
        with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, _TICKLE_MARK)
            # A client without a route must not keep the others from their resets.
            with suppress(OSError):
                raw.sendto(encode_ack(server, client, secrets.randbits(32)), (client[0], 0))


def _find_flows(backends: Collection[Subnet]) -> list[TcpFlow]:
    flows = []
    for version in {subnet.version for subnet in backends}:
        subnets = [subnet for subnet in backends if subnet.version == version]
        prefixes = {subnet.network_address.packed[: subnet.prefixlen // 8] for subnet in subnets}
        for flow in list_tcp_flows(version == 6, mentioning=prefixes):
            address = ipaddress.ip_address(flow.backend[0])
            if any(address in subnet for subnet in subnets):
                flows.append(flow)
    return flows


def _render_rejection(flows: Iterable[TcpFlow]) -> str:
    """Return the script that answers each further packet of `flows` with a reset.

    That happens before the destination is replaced: a reset for a packet from a bridge passes no rules on its way back,
    and would have the backend's address, which the client does not know.
    """
    table = f"inet {TABLE}"
    lines = [f"add table {table}"]
    chains = (("tickles", "output", "raw"), ("own", "output", "mangle"), ("passing", "prerouting", "mangle"))
    for chain, hook, priority in chains:
        lines += [f"add chain {table} {chain} {{ type filter hook {hook} priority {priority}; }}"]
        lines += [f"flush chain {table} {chain}"]
    # Connection tracking would drop a tickle, whose number is outside the window.
    lines += [f"add rule {table} tickles meta mark {_TICKLE_MARK} notrack"]
    for family, kind in (("ip", "ipv4_addr"), ("ip6", "ipv6_addr")):
        key = f"{kind} . inet_service . {kind}"
        lines += [f"add set {table} {family}_flows {{ type {key}; timeout {_REJECT_S}s; }}"]
        match = f"{family} saddr . tcp sport . ct reply {family} saddr @{family}_flows"
        lines += [f"add rule {table} {chain} {match} reject with tcp reset" for chain in ("own", "passing")]
    for flow in flows:
        element = " . ".join(map(str, (*flow.client, flow.backend[0])))
        lines += [f"add element {table} {'ip6' if ':' in flow.client[0] else 'ip'}_flows {{ {element} }}"]
    return "\n".join(lines) + "\n"
