"""Reset clients' TCP connections to a server that cannot reset them itself, because it is down or fenced.

A client accepts a reset only with the exact sequence number, which this node does not know. But a client responds to a
segment with a wrong number by sending an ACK with the right number (RFC 9293, 3.10.7.4), and an nftables reject rule
turns that ACK into a valid reset. This also reaches a client that is idle and only waiting. CTDB calls such a provoking
segment a *tickle*.
"""

import ipaddress
import secrets
import socket
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress

import trio

from runtime.network.nft.conntrack import TcpFlow, delete_tcp_flows, list_tcp_flows
from runtime.network.nft.nft import Nft
from runtime.network.packets import Endpoint, encode_tcp_ack_packet

Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network

TABLE = "hivemind_resets"
_REJECT_S = 60
"""How long the reject rule covers a flow. A client that is still connecting retransmits its SYN at growing
intervals.
"""
_MAX_SPARED_TICKLES = 10_000
_TICKLE_MARK = 0x686D7273


async def reset_connections(backends: Collection[Subnet], list_spared: Callable[[], Collection[str]] = tuple) -> int:
    """Reset the connections that this machine forwards or makes to `backends`, and return how many there were.

    Connections to the addresses returned by `list_spared` only get a tickle (a segment that provokes an ACK), and are
    not counted. They continue if the server at that address knows them, and otherwise that server resets them. Raises
    NftError and OSError.
    """
    found = await trio.to_thread.run_sync(_find_flows, backends)
    # Ask only now, so that the list includes replicas that have started, and got a connection, in the meantime.
    spared = list_spared()
    flows = [flow for flow in found if flow.backend[0] not in spared]
    doubted = [flow for flow in found if flow.backend[0] in spared and flow.is_answered][:_MAX_SPARED_TICKLES]
    # The conntrack entry of a connection attempt outlives it by two minutes, and would also misdirect the next
    # connection from the same port. Without the entry, the attempt's next packet gets a working backend.
    attempts = {flow for flow in flows if not flow.is_answered and flow.backend != flow.server}
    if attempts:
        await trio.to_thread.run_sync(delete_tcp_flows, attempts)
    broken = [flow for flow in flows if flow not in attempts]
    if broken or doubted:
        await Nft().run_script(_render_tcp_reset_script(broken))
        await trio.to_thread.run_sync(send_tickle_acks, [(flow.client, flow.server) for flow in (*broken, *doubted)])
    return len(flows)


async def remove_reject_table() -> None:
    """Remove the nftables table with the reject rules. Raises NftError."""
    await Nft().run_script(f"table inet {TABLE}\ndelete table inet {TABLE}\n")


def send_tickle_acks(connections: Iterable[tuple[Endpoint, Endpoint]]) -> None:
    """Send a tickle for each (client, server) pair, which provokes an ACK from the client.

    Requires root. Blocks. Raises OSError.
    """
    for client, server in connections:
        family = socket.AF_INET6 if ":" in client[0] else socket.AF_INET
        with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, _TICKLE_MARK)
            # A client without a route must not keep the others from their resets.
            with suppress(OSError):
                raw.sendto(encode_tcp_ack_packet(server, client, secrets.randbits(32)), (client[0], 0))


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


def _render_tcp_reset_script(flows: Iterable[TcpFlow]) -> str:
    """Return the nft script that responds to every further packet of `flows` with a TCP reset.

    The rules run before DNAT. A reset for a packet from a bridge passes through no rules on its way back, so after DNAT
    it would carry the backend's address, which the client does not know.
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
