"""A machine in the lab's network that routes container addresses through a node."""

import socket
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import compress

from runtime.system_calls import load_libc
from tests.lab.commands import in_netns
from tests.lab.host import Host
from tests.lab.lab import Lab

_ADDRESS6 = "fd99::1"


class Neighbour:
    """The lab's switch as a client. `addresses` are its IPv4 address and, if the hosts have IPv6, its IPv6 address."""

    def __init__(self, lab: Lab) -> None:
        self._switch = lab.switch
        self._netns = lab.place.switch
        self.addresses = [lab.place.gateway]
        if lab.switch.hosts.ipv6:
            in_netns(self._netns, ["sysctl", "-qw", "net.ipv6.conf.br0.disable_ipv6=0"])
            in_netns(self._netns, ["ip", "address", "replace", f"{_ADDRESS6}/64", "dev", "br0", "nodad"])
            self.addresses.append(_ADDRESS6)

    def move_to(self, address: str) -> None:
        """Route from an additional IPv4 address, in another /24."""
        in_netns(self._netns, ["ip", "address", "add", f"{address}/24", "dev", "br0"])
        self.addresses[0] = address

    def reaches(self, address: str, port: int = 80, *, via: Host | None = None) -> bool:
        """Return whether a web server responds at `address`, which is routed through the host `via` meanwhile."""
        if via is None:
            return self._fetch(address, port)
        router = self._switch.address6(via.number) if ":" in address else via.address
        in_netns(self._netns, ["ip", "route", "add", address, "via", router, "src", self.addresses[":" in address]])
        try:
            return self._fetch(address, port)
        finally:
            in_netns(self._netns, ["ip", "route", "del", address])

    def list_reached(self, targets: Sequence[tuple[str, int]], via: Host) -> list[tuple[str, int]]:
        """Return the (address, port) pairs that respond through the host `via`. All addresses must differ."""
        with ThreadPoolExecutor(len(targets)) as pool:
            return list(compress(targets, pool.map(lambda target: self.reaches(*target, via=via), targets)))

    @contextmanager
    def poll(self, address: str, ports: Sequence[int]) -> Iterator[dict[int, list[bool]]]:
        """Request a page from each port, about 20 times a second. Yields by port whether each request was served."""
        results: dict[int, list[bool]] = {port: [] for port in ports}
        done = threading.Event()

        def repeat(port: int) -> None:
            # Only this thread moves, and it ends with the pool.
            with open(f"/run/netns/{self._netns}") as netns:
                assert load_libc().setns(netns.fileno(), 0) == 0
            while not done.wait(0.01):
                results[port].append(_is_served(address, port))

        with ThreadPoolExecutor(len(ports)) as pool:
            polls = [pool.submit(repeat, port) for port in ports]
            try:
                yield results
            finally:
                done.set()
        for each in polls:
            each.result()

    def _fetch(self, address: str, port: int) -> bool:
        command = ["busybox", "nc", "-w", "2", address, str(port)]
        return "200 OK" in in_netns(self._netns, command, stdin="GET /hostname HTTP/1.0\r\n\r\n", check=False)


def _is_served(address: str, port: int) -> bool:
    try:
        with socket.create_connection((address, port), timeout=0.05) as connection:
            connection.settimeout(2)
            connection.sendall(b"GET /hostname HTTP/1.0\r\n\r\n")
            return b"200 OK" in connection.recv(100)
    except OSError:
        return False
