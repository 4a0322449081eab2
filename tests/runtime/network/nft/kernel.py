"""Containers as network namespaces behind a node that has the real packet rules, and the datagrams between them."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

from runtime.network.nft.bridge_probe import _in_new_namespace
from runtime.network.nft.compiler import Compiler
from runtime.network.nft.ruleset import changes, replace_table
from runtime.supervision.containment import current_part
from tests.runtime.network.nft.test_large_rulesets import apply

NODE, GATEWAY = "192.0.2.7", "10.244.0.1"
PORTS = (53, 54)
"""The UDP ports at which each host listens."""


def _run_ip(*commands: str, pass_fds: Sequence[int] = ()) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True, pass_fds=pass_fds)


class Wiring:
    """Makes the calling thread's namespace a node that routes between `addresses`. Needs the fixture `own_network`.

    The kernel forwards a datagram on the sender's CPU, in order. So with the thread on one CPU, a datagram has arrived
    or was dropped when a later one has reached the node.
    """

    def __init__(self, addresses: Sequence[str], stack: ExitStack) -> None:
        cpus = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(cpus)})
        stack.callback(os.sched_setaffinity, 0, cpus)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        _run_ip("link set lo up", *(f"address add {address}/32 dev lo" for address in (NODE, GATEWAY)))
        self._node = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        self._node.bind((GATEWAY, 9))
        self._node.settimeout(60)
        self._servers: dict[tuple[str, int], socket.socket] = {}
        self._senders: dict[str, socket.socket] = {}
        self._source_ports = count(1024)
        for number, address in enumerate(addresses):
            self._attach(number, address, stack)
        self._in_kernel: list = []

    def _attach(self, number: int, address: str, stack: ExitStack) -> None:
        home = stack.enter_context(open("/proc/thread-self/ns/net")).fileno()  # noqa: SIM115
        mac = f"02:00:00:00:00:{number:02x}"

        def set_up() -> None:
            _run_ip(
                f"link add own address {mac} type veth peer name h{number} address 02:00:00:00:01:00"
                f" netns /proc/self/fd/{home}",
                *("link set own up", f"address add {address}/32 dev own"),
                f"route add default via {GATEWAY} dev own onlink",
                f"neighbour add {GATEWAY} lladdr 02:00:00:00:01:00 dev own",
                pass_fds=[home],
            )
            # A raw socket chooses the source port of each datagram, so that each one is a new connection.
            self._senders[address] = stack.enter_context(socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_UDP))
            for port in PORTS:
                server = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
                server.bind((address, port))
                self._servers[address, port] = server

        _in_new_namespace(set_up)
        link = f"dev h{number}"
        _run_ip(f"link set {link} up", f"route add {address} {link}", f"neighbour add {address} lladdr {mac} {link}")
        self._node.settimeout(0.05)
        for _ in range(1200):
            # The kernel starts the queues of a new link in the background.
            self._send(address, (GATEWAY, 9))
            try:
                self._node.recv(1)
            except TimeoutError:
                continue
            self._node.settimeout(60)
            return
        raise AssertionError(f"the link of {address} stays down")

    def load(self, compiler: Compiler, *, whole: bool = False) -> None:
        """Brings the kernel's tables up to date as the daemon does. Raises if the kernel or nft refuses."""
        wanted = [compiler.ruleset, compiler.ruleset6]
        if whole or not self._in_kernel:
            commands = [command for ruleset in wanted for command in replace_table(ruleset)]
        else:
            commands = [command for pair in zip(self._in_kernel, wanted, strict=True) for command in changes(*pair)]
        self._in_kernel = []
        if commands:
            apply(commands)
        self._in_kernel = wanted

    def _send(self, source: str, target: tuple[str, int]) -> None:
        fields = (1024 + next(self._source_ports) % 64_000, target[1], 9, 0)
        self._senders[source].sendto(b"".join(field.to_bytes(2) for field in fields) + b"?", (target[0], 0))

    def follow(self, source: str, target: tuple[str, int]) -> tuple[str, int] | None:
        """Where the first datagram of a connection arrives; None if it is stopped."""
        self._send(source, target)
        self._send(source, (GATEWAY, 9))
        self._node.recv(1)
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
    token = current_part.set(failures)
    try:
        yield failures
    finally:
        current_part.reset(token)
