"""Hosts with floating addresses, and a client that knows only such an address.

with open_floating_site(folder, hosts=3) as site:
    site.create_address(site.address4)
    with Client(site.address4, 80) as client:
        since_s = time.monotonic()
        site.cut_power(site.wait_holder())
        print(client.wait_steady(since_s))
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from tests.e2e.copied_databases import Site, enter_netns, remove_pools
from tests.e2e.lab_cluster import LabCluster
from tests.lab.commands import in_netns, run
from tests.lab.host_network import HostNetwork
from tests.lab.lab import Lab
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

DOMAIN = "shop.example.com"
WAIT_S = 90.0
_TIMEOUT_S = 10.0
_PROMPT_S = 1.0
"""A request whose first packet is lost takes at least this long."""
_STEADY_S = 3.0


@contextmanager
def open_floating_site(
    folder: Path, *, hosts: int, binds_one: bool = False, images: Sequence[bytes] = (), options: Sequence[str] = ()
) -> Iterator[FloatingSite]:
    """Start a lab with IPv6 and a cluster on it. With `binds_one`, each daemon listens only at its host's address."""
    with ExitStack() as stack:
        stack.callback(remove_pools, folder)
        lab = stack.enter_context(Lab(hosts, network=HostNetwork(ipv6=True)))
        for archive in images:
            for host in lab.hosts:
                host.engine.load_image(archive)
        cluster = LabCluster(lab, data_dir=folder, options=options)
        for node in cluster.nodes if binds_one else ():
            node.argv += ["--bind", node.address]
        stack.enter_context(cluster)
        if hosts > 2:
            wait_all_voting(cluster)
        try:
            yield FloatingSite(cluster, stack)
        except BaseException:
            print(cluster.log_tails(60))
            raise


class FloatingSite(Site):
    """`address4` and `address6` are unused addresses of the hosts' network."""

    address6 = "fd99::50"

    @property
    def address4(self) -> str:
        return f"{self.cluster.lab.place.network}.50"

    def create_address(self, address: str) -> None:
        done = self.cluster.cli(self.door, "address", "create", address)
        assert done.returncode == 0, done.stdout + done.stderr

    def list_holders(self, address: str = "") -> list[int]:
        """Return the hosts whose network cards have the address, by default `address4`."""
        show = ["ip", "-o", "address", "show", "dev", "eth0", "to", address or self.address4]
        return [number for number in self.cluster.numbers if in_netns(self._netns(number), show).strip()]

    def wait_holder(self, address: str = "", *, but: int | None = None) -> int:
        """Wait until exactly one host has the address, and that is not `but`."""

        def find() -> int:
            holders = self.list_holders(address)
            return holders[0] if len(holders) == 1 and holders[0] != but else 0

        return wait_until(find, WAIT_S, lambda: f"one holder but {but}, not {self.list_holders(address)}")

    def cut_power(self, number: int) -> None:
        super().cut_power(number)
        self.clear_addresses(number)

    def clear_addresses(self, number: int) -> None:
        """The lab keeps a host's network card over a power cut."""
        for address in (self.address4, self.address6):
            in_netns(self._netns(number), ["ip", "address", "flush", "dev", "eth0", "to", address])

    def set_drained(self, number: int, *, drained: bool) -> None:
        done = self.cluster.cli(self.door, "node", "drain" if drained else "activate", self.cluster.node(number).name)
        assert done.returncode == 0, done.stdout + done.stderr

    @contextmanager
    def plug_neighbour[T](self) -> Iterator[Callable[[Callable[[], T]], T]]:
        """Connect a machine without a daemon, and yield a function that calls another in its network."""
        number = len(self.cluster.nodes) + 1
        self.cluster.lab.switch.plug(number)
        try:
            with ThreadPoolExecutor(1, initializer=enter_netns, initargs=(self._netns(number),)) as thread:
                yield lambda call: thread.submit(call).result()
        finally:
            run(["ip", "netns", "del", self._netns(number)])

    def _netns(self, number: int) -> str:
        return self.cluster.lab.switch.netns(number)


def fetch(address: str, port: int, path: str = "/hostname", timeout_s: float = _TIMEOUT_S) -> str:
    """Return the text of `DOMAIN` by a new connection. Raises OSError, also for a status other than 200."""
    with closing(HTTPConnection(address, port, timeout=timeout_s)) as connection:
        try:
            connection.request("GET", path, headers={"Host": DOMAIN})
            answer = connection.getresponse()
            text = answer.read().decode().strip()
        except HTTPException as error:
            raise OSError(repr(error)) from error
    if answer.status != 200:
        raise OSError(f"status {answer.status}: {text[:100]}")
    return text


@dataclass
class Request:
    """Times are of `time.monotonic`. `ended_s` is None while it is under way."""

    began_s: float
    ended_s: float | None = None
    text: str = ""
    error: str = ""

    @property
    def is_prompt(self) -> bool:
        return self.ended_s is not None and not self.error and self.ended_s - self.began_s < _PROMPT_S


class Client:
    """A context manager that begins a request every `interval_s`, each on a new connection, whatever the others do."""

    def __init__(self, address: str, port: int, path: str = "/hostname", *, interval_s: float = 0.05) -> None:
        self.requests: list[Request] = []
        self._target = address, port, path
        self._interval_s = interval_s
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Client:
        self._thread.start()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._stop.set()
        self._thread.join()

    def wait_steady(self, since_s: float) -> float:
        """Wait until all requests of some seconds were answered promptly. Return the time from `since_s` to them."""

        def find_first() -> Request | None:
            first = None
            for request in [each for each in self.requests if each.began_s >= since_s]:
                first = (first or request) if request.is_prompt else None
                if first is not None and request.began_s - first.began_s >= _STEADY_S:
                    return first
            return None

        def describe() -> str:
            return f"steady answers at {self._target}, with the errors {self.list_errors(since_s)[-3:]}"

        first = wait_until(find_first, WAIT_S, describe, poll_s=0.25)
        assert first is not None
        return first.began_s - since_s

    def list_errors(self, since_s: float = 0.0) -> list[str]:
        return [
            f"after {each.began_s - since_s:.2f} s: {each.error}"
            for each in self.requests
            if each.error and each.began_s >= since_s
        ]

    def _run(self) -> None:
        with ThreadPoolExecutor(round(2 * _TIMEOUT_S / self._interval_s)) as pool:
            while not self._stop.wait(self._interval_s):
                self.requests.append(request := Request(time.monotonic()))
                pool.submit(self._send, request)

    def _send(self, request: Request) -> None:
        try:
            request.text = fetch(*self._target)
        except OSError as error:
            request.error = repr(error)
        request.ended_s = time.monotonic()
