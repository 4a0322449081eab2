"""Read this machine's firewall rules and network interfaces for `hivemind doctor`. Changes nothing."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path

import psutil
from msgspec.structs import replace

from consensus.model.domain_settings import DomainSettings
from consensus.model.overlay_network import Encryption, OverlayMode
from hivemind.cluster import known_peers
from hivemind.config import DaemonConfig
from hivemind.machine.doctor_findings import VRRP, Finding, FindingSeverity, Port
from hivemind.machine.firewall import iptables, nftables
from hivemind.machine.firewall.findings import (
    DEFAULT_BRIDGE,
    OverlayRangesAndInterface,
    PortGroup,
    evaluate_default_bridge,
    evaluate_firewall,
)
from hivemind.machine.firewall.packet_simulation import FieldMatch, Network, PacketField, Table, parse_network
from hivemind.machine.keepalived_control import is_keepalived_running
from hivemind.system.advertise_address import find_interface_with_address, own_address
from runtime.network.overlay import address_ranges, netlink_reader
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.iptables_rules import CHAIN
from runtime.network.overlay.plan import TUNNEL_PORTS, VXLAN, WIREGUARD

_COMMAND_TIMEOUT_S = 30.0
_LEGACY_TABLES = {
    "iptables": Path("/proc/thread-self/net/ip_tables_names"),
    "ip6tables": Path("/proc/thread-self/net/ip6_tables_names"),
}


class _Unreadable(Exception):
    """The firewall rules cannot be read. The message gives the reason."""


def check_firewall(config: DaemonConfig, *, has_overlay: bool) -> list[Finding]:
    """Check the firewall for a node with these settings. This call blocks, so run it in a thread."""
    try:
        tables = _read_firewall_tables()
        address = config.advertise if find_interface_with_address(config.advertise) else own_address(config.bind)
        tunnel = _find_tunnel_interface(config) if has_overlay else None
        doors = list(_list_port_groups(config, address, tunnel))
        overlay = (
            OverlayRangesAndInterface(_find_overlay_ranges(config, tables), tunnel or doors[0].link)
            if has_overlay
            else None
        )
    except (_Unreadable, OverlayError) as error:
        return [Finding("firewall", FindingSeverity.NOTE, f"cannot tell which ports are open: {error}")]
    found = evaluate_firewall(tables, doors, overlay)
    if config.overlay is OverlayMode.OFF and config.runtime != "process" and (container := _find_bridge_address()):
        found += evaluate_default_bridge(tables, doors[-1].link, container)
    return found


def _find_bridge_address() -> Network | None:
    """Return the first container address on Docker's default bridge, or None if there is no such bridge."""
    own = (each.address for each in psutil.net_if_addrs().get(DEFAULT_BRIDGE, ()) if each.family == socket.AF_INET)
    return next((parse_network(str(IPv4Address(address) + 1)) for address in own), None)


def find_command_path(command: str) -> str | None:
    """Return a command's path, also searching the sbin folders, which are often not in a non-root user's PATH."""
    return shutil.which(command, path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")


def _read_firewall_tables() -> list[Table]:
    """Read the rules of nftables, iptables-nft and iptables-legacy, since all of them apply.

    Raises _Unreadable.
    """
    if os.geteuid() != 0:
        raise _Unreadable("only root can read the rules")
    listed = _run_command("nft", "--json", "list", "ruleset")
    modern, legacy = [], []
    for program, names in _LEGACY_TABLES.items():
        if find_command_path(f"{program}-nft-save"):
            modern += iptables.parse_iptables_save(_run_command(f"{program}-nft-save"), program)
        if names.exists() and names.read_text():
            legacy += iptables.parse_iptables_save(_run_command(f"{program}-legacy-save"), f"{program}-legacy")
    known = {(table.family, table.name, chain) for table in modern for chain in table.chains}
    try:
        native = nftables.parse_nft_ruleset(listed, known)
    except ValueError as error:
        raise _Unreadable(f"the output of nft is not JSON: {error}") from error
    # Skip the daemon's own tables, which drop packets on purpose to enforce networks and policies.
    return [table for table in (*modern, *legacy, *native) if not table.name.startswith("hivemind")]


def _run_command(command: str, *arguments: str) -> str:
    path = find_command_path(command)
    if path is None:
        raise _Unreadable(f"there is no command {command}")
    try:
        done = subprocess.run([path, *arguments], capture_output=True, timeout=_COMMAND_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise _Unreadable(f"{command} failed: {error}") from error
    if done.returncode != 0:
        raise _Unreadable(f"{command} failed: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout.decode(errors="replace")


def _find_tunnel_interface(config: DaemonConfig) -> str | None:
    """Return the overlay tunnel's interface, or None if there is no tunnel.

    An existing interface takes precedence over the settings, because encryption may have been changed since bootstrap.
    """
    if present := [link for _, link in socket.if_nameindex() if link in TUNNEL_PORTS]:
        return present[0]
    if config.overlay_encryption is Encryption.WIREGUARD:
        return WIREGUARD
    return VXLAN if config.overlay is OverlayMode.VXLAN else None


def _list_port_groups(config: DaemonConfig, address: str, tunnel: str | None) -> Iterator[PortGroup]:
    """Yield the port groups that must be reachable, starting with the ports for other nodes.

    `address` is this machine's address at which other nodes' packets arrive.
    """
    own, link = parse_network(address), find_interface_with_address(address) or "lo"
    between: list[Port] = [(config.peer_port, "tcp"), (config.peer_port, "udp")]
    between += [] if tunnel is None else [(TUNNEL_PORTS[tunnel], "udp")]
    known = {host for host, _ in config.join} | {host for _, host, _ in known_peers.load(config.data_dir)}
    others, senders = sorted(known - {config.advertise, address}), []
    for host in others:
        with suppress(ValueError):  # A host name.
            senders.append(parse_network(host))
    nodes = PortGroup(
        users="other nodes",
        ports=tuple(between),
        link=link,
        address=own,
        senders=tuple(sender for sender in senders if sender.version == own.version),
        # A single machine works, and is safer, with all of these ports closed.
        if_closed=FindingSeverity.PROBLEM if others else FindingSeverity.NOTE,
    )
    yield nodes
    if is_keepalived_running(config.data_dir):
        yield replace(nodes, users="other holders of floating addresses", ports=(VRRP,))
    yield replace(nodes, users="clients of the API", ports=((config.api_port, "tcp"),), senders=())
    # Nodes may communicate over a VPN, while visitors arrive on the default route.
    public, defaults = own_address(config.bind), DomainSettings()
    proxied = _find_proxy_ports()
    yield PortGroup(
        users="clients of domains",
        ports=tuple((port, "tcp") for port in proxied or (defaults.http_port, defaults.https_port)),
        link=find_interface_with_address(public) or link,
        address=parse_network(public),
        is_public=True,
        if_closed=FindingSeverity.PROBLEM if proxied else FindingSeverity.NOTE,
    )


def _find_proxy_ports() -> list[int]:
    """Return the ports on which HAProxy listens for other machines. There are none until an app has a domain."""
    ports = set()
    for connection in psutil.net_connections("tcp"):
        if connection.status != psutil.CONN_LISTEN or not connection.laddr or not connection.pid:
            continue
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            if psutil.Process(connection.pid).name() == "haproxy" and connection.laddr.ip in ("0.0.0.0", "::"):
                ports.add(connection.laddr.port)
    return sorted(ports)


def _find_overlay_ranges(config: DaemonConfig, tables: Sequence[Table]) -> tuple[Network, ...]:
    """Return the overlay's address ranges from the daemon's firewall rules.

    Before the daemon's first start, return the range that it would choose for a new cluster.
    """
    in_rules = dict.fromkeys(
        value
        for table in tables
        for rule in table.chains.get(CHAIN, ())
        for condition in rule.conditions
        if isinstance(condition, FieldMatch) and condition.field is PacketField.SOURCE
        for value in condition.values
        if isinstance(value, Network)
    )
    if in_rules:
        return tuple(in_rules)
    return (
        parse_network(
            address_ranges.choose_ranges(
                netlink_reader.read_own_networks(), config.overlay_range, config.service_range
            )[0]
        ),
    )
