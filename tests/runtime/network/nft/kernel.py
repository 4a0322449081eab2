"""Containers as network namespaces behind a node that has the real packet rules, and the packets between them."""

import ipaddress
import os
import socket
import struct
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

from runtime.network.namespaces import run_in_new_netns
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.ruleset import diff_rulesets, make_replace_table_commands
from runtime.supervision.error_boundary import current_component
from tests.runtime.network.nft.test_large_rulesets import apply_rules

NODE, GATEWAY = "192.0.2.7", "10.244.0.1"
PORTS = (53, 54)
"""The UDP and TCP ports at which arrivals are noticed."""
GATEWAY6 = "fd12::1"
_SYN, _CHECKSUM_AT = 2, {"udp": 6, "tcp": 16}


def to_ipv6(address: str) -> str:
    """The second address of a host. Those of containers are in the range fd12::/48."""
    first, _, subnet, host = address.split(".")
    return str(ipaddress.ip_address(f"fd12:0:0:{subnet}::{host}" if first == "10" else f"2001:db8::{host}"))


def _first_packet(protocol: str, source: tuple[str, int], target: tuple[str, int]) -> bytes:
    """A datagram or a SYN, with the checksum that connection tracking requires (RFC 1071)."""
    ports = struct.pack("!HH", source[1], target[1])
    body = (
        struct.pack("!HH2s", 10, 0, b"?") if protocol == "udp" else struct.pack("!IIBBHHH", 1, 0, 80, _SYN, 999, 0, 0)
    )
    addresses = b"".join(ipaddress.ip_address(host).packed for host, _ in (source, target))
    summed = addresses + struct.pack("!HH", socket.getprotobyname(protocol), 4 + len(body)) + ports + body
    checksum, at = 0xFFFF - int.from_bytes(summed) % 0xFFFF, _CHECKSUM_AT[protocol]
    return (ports + body)[:at] + checksum.to_bytes(2) + (ports + body)[at + 2 :]


def _run_ip(*commands: str, pass_fds: Sequence[int] = ()) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True, pass_fds=pass_fds)


class Wiring:
    """Makes the calling thread's namespace a node that routes between `addresses`. Needs the fixture `own_network`.

    The kernel forwards a datagram on the sender's CPU, in order. So with the thread on one CPU, a datagram has arrived
    or was dropped when a later one has reached the node. With `ipv6`, each host also has its address `to_ipv6`.
    `links` names the node's links by the hosts' addresses.
    """

    def __init__(
        self, addresses: Sequence[str], stack: ExitStack, *, ipv6: bool = False, links: Mapping[str, str] | None = None
    ) -> None:
        self._ipv6, self._links = ipv6, links or {}
        if ipv6:
            Path("/proc/sys/net/ipv6/conf/default/disable_ipv6").write_text("0")
            Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text("1")
        cpus = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(cpus)})
        stack.callback(os.sched_setaffinity, 0, cpus)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        _run_ip("link set lo up", *(f"address add {address}/32 dev lo" for address in (NODE, GATEWAY)))
        self._node = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        # The DNS port, which no rule closes.
        self._node.bind((GATEWAY, 53))
        self._node.settimeout(60)
        self._servers: dict[tuple[str, int], socket.socket] = {}
        self._raw: dict[tuple[str, str], socket.socket] = {}
        self._first_addresses: dict[str, str] = {}
        self._source_ports = count(1024)
        for number, address in enumerate(addresses):
            self._attach(number, address, stack)
        self._in_kernel: list = []

    def _attach(self, number: int, address: str, stack: ExitStack) -> None:
        home = stack.enter_context(open("/proc/thread-self/ns/net")).fileno()  # noqa: SIM115
        mac, name = f"02:00:00:00:00:{number:02x}", self._links.get(address, f"h{number}")

        def set_up() -> None:
            _run_ip(
                f"link add own address {mac} type veth peer name {name} address 02:00:00:00:01:00"
                f" netns /proc/self/fd/{home}",
                *("link set own up", f"address add {address}/32 dev own"),
                f"route add default via {GATEWAY} dev own onlink",
                f"neighbour add {GATEWAY} lladdr 02:00:00:00:01:00 dev own",
                pass_fds=[home],
            )
            self._open_sockets(socket.AF_INET, address, stack)
            if self._ipv6:
                Path("/proc/sys/net/ipv6/conf/own/disable_ipv6").write_text("0")
                _run_ip(
                    f"address add {to_ipv6(address)}/128 dev own nodad",
                    f"route add ::/0 via {GATEWAY6} dev own onlink",
                    f"neighbour add {GATEWAY6} lladdr 02:00:00:00:01:00 dev own",
                )
                self._open_sockets(socket.AF_INET6, to_ipv6(address), stack)

        run_in_new_netns(set_up)
        link = f"dev {name}"
        _run_ip(f"link set {link} up", f"route add {address} {link}", f"neighbour add {address} lladdr {mac} {link}")
        if self._ipv6:
            _run_ip(f"route add {to_ipv6(address)} {link}", f"neighbour add {to_ipv6(address)} lladdr {mac} {link}")
            self._first_addresses[to_ipv6(address)] = address
        self._node.settimeout(0.05)
        for _ in range(1200):
            # The kernel starts the queues of a new link in the background.
            self._send(address, (GATEWAY, 53))
            try:
                self._node.recv(1)
            except TimeoutError:
                continue
            self._node.settimeout(60)
            return
        raise AssertionError(f"the link of {address} stays down")

    def _open_sockets(self, family: int, address: str, stack: ExitStack) -> None:
        # A raw socket chooses the source port of each packet, so that each one is a new connection. It sees SYNs, too.
        for protocol in ("udp", "tcp"):
            raw = socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.getprotobyname(protocol))
            self._raw[address, protocol] = stack.enter_context(raw)
        for port in PORTS:
            server = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            if family == socket.AF_INET6:
                server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            server.bind(("", port))
            self._servers[address, port] = server

    def listen_on_node(self, port: int, stack: ExitStack) -> None:
        """Notices the datagrams that reach this port at any address of the node, as arrivals at NODE."""
        server = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
        server.bind(("", port))
        self._servers[NODE, port] = server

    def load(self, compiler: RulesetCompiler, *, whole: bool = False) -> None:
        """Brings the kernel's tables up to date as the daemon does. Raises if the kernel or nft refuses."""
        wanted = [compiler.ruleset, compiler.ruleset6]
        if whole or not self._in_kernel:
            commands = [command for ruleset in wanted for command in make_replace_table_commands(ruleset)]
        else:
            commands = [
                command for pair in zip(self._in_kernel, wanted, strict=True) for command in diff_rulesets(*pair)
            ]
        self._in_kernel = []
        if commands:
            apply_rules(commands)
        self._in_kernel = wanted

    def _send(self, source: str, target: tuple[str, int], protocol: str = "udp") -> None:
        packet = _first_packet(protocol, (source, 1024 + next(self._source_ports) % 64_000), target)
        self._raw[source, protocol].sendto(packet, (target[0], 0))

    def _find_syn(self) -> tuple[str, int] | None:
        arrival = None
        for (address, protocol), raw in self._raw.items():
            with suppress(BlockingIOError):
                while protocol == "tcp":
                    segment = raw.recv(200)[0 if ":" in address else 20 :]
                    if segment[13] == _SYN and (port := int.from_bytes(segment[2:4])) in PORTS:
                        arrival = address, port
        return arrival

    def _wait_for_delivery(self, source: str) -> None:
        self._send(self._first_addresses.get(source, source), (GATEWAY, 53))
        self._node.recv(1)

    def gets_reply(self, source: str, target: tuple[str, int]) -> bool:
        """Whether a datagram arrives at a host, and the reply to it returns."""
        client = self._servers[source, PORTS[0]]
        client.sendto(b"?", target)
        self._wait_for_delivery(source)
        for (address, _), server in self._servers.items():
            with suppress(BlockingIOError):
                server.sendto(*server.recvfrom(1))
                self._wait_for_delivery(address)
                return client.recv(1) == b"?"
        return False

    def follow(self, source: str, target: tuple[str, int], protocol: str = "udp") -> tuple[str, int] | None:
        """Where the first packet of a connection arrives; None if it is stopped."""
        self._send(source, target, protocol)
        self._wait_for_delivery(source)
        if protocol == "tcp":
            return self._find_syn()
        for address, server in self._servers.items():
            try:
                server.recv(1)
            except BlockingIOError:
                continue
            return address
        return None


class _Failures(set):
    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        super().add(unit)

    def clear(self, unit: str) -> None:
        self.discard(unit)


@contextmanager
def shown_failures() -> Iterator[set[str]]:
    """Runs the block as a part of the daemon, and yields the units that it shows as failing."""
    failures = _Failures()
    token = current_component.set(failures)
    try:
        yield failures
    finally:
        current_component.reset(token)
