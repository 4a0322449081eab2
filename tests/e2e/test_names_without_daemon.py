"""Tests DNS resolution in containers while daemons restart, are killed or change version.

Each look-up is a single query, so that a lost one is a failure and not only a delay.
"""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, Thread

import psutil
import pytest
from dns.exception import DNSException

from runtime.network.overlay.plan import gateway
from tests.e2e.lab_cluster import LabCluster, LabNode
from tests.e2e.probing import ENGINE_RESOLVER, look_up, network_of
from tests.e2e.reach_table import containers_by_app
from tests.e2e.test_node_in_container import NEARLY_PRIVILEGED, UNCONFINED
from tests.lab.lab import Lab
from tests.support.cluster import PROGRAM
from tests.support.processes import STANDBY
from tests.support.released import released_program
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

_ROOT = Path(__file__).resolve().parents[2]
_OUTSIDE_ADDRESS = "192.0.2.1"
_UPSTREAM = f"""
import socketserver, threading
import dns.message, dns.rcode, dns.rrset

def answer(wire):
    query = dns.message.from_wire(wire)
    response = dns.message.make_response(query, recursion_available=True)
    if query.question[0].name.to_text() == "www.example.com.":
        # Without a TTL, so that each query is forwarded.
        response.answer.append(dns.rrset.from_text("www.example.com.", 0, "IN", "A", "{_OUTSIDE_ADDRESS}"))
    else:
        response.set_rcode(dns.rcode.NXDOMAIN)
    return response

class Udp(socketserver.DatagramRequestHandler):
    def handle(self):
        self.wfile.write(answer(self.packet).to_wire())

class Tcp(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.write(answer(self.rfile.read(int.from_bytes(self.rfile.read(2)))).to_wire(prepend_length=True))

socketserver.TCPServer.allow_reuse_address = True
threading.Thread(target=socketserver.ThreadingTCPServer(("127.0.53.10", 53), Tcp).serve_forever).start()
socketserver.UDPServer(("127.0.53.10", 53), Udp).serve_forever()
"""


class DnsProber:
    """Sends a look-up every 50 ms by UDP, and one by TCP, and goes through `expected` with them.

    Args:
        expected: the pid of a client, the resolver that it asks, a name, and the addresses that it must get.
    """

    def __init__(self, expected: list[tuple[int, str, str, set[str]]]) -> None:
        self._expected = expected
        self._stop = Event()
        self._threads = [Thread(target=self._run, args=(tcp,)) for tcp in (False, True)]
        self._counts = {False: 0, True: 0}
        self._kills = 0
        self.durations_s: list[float] = []
        self.problems: list[str] = []

    def _run(self, tcp: bool) -> None:
        while not self._stop.wait(0.05):
            pid, at, name, addresses = self._expected[self._counts[tcp] % len(self._expected)]
            started_s, kills = time.perf_counter(), self._kills
            try:
                found: object = look_up(pid, name, 30, at=at, tcp=tcp)
            except (OSError, EOFError, DNSException) as error:
                # A connection that a process has accepted ends when that process is killed.
                found = addresses if tcp and (kills % 2 or kills != self._kills) else error
            self.durations_s.append(time.perf_counter() - started_s)
            if found != addresses:
                self.problems.append(f"{name} at {at} by {'TCP' if tcp else 'UDP'}: {found!r} instead of {addresses}")
            self._counts[tcp] += 1

    @contextmanager
    def killing(self) -> Iterator[None]:
        """For a block that kills the daemon. `_kills` is odd meanwhile."""
        self._kills += 1
        yield
        self._kills += 1

    def check_round(self) -> None:
        """Waits until each look-up was made once more by both protocols."""
        goals = {tcp: count + len(self._expected) + 1 for tcp, count in self._counts.items()}
        wait_until(lambda: self.problems or all(self._counts[tcp] >= goals[tcp] for tcp in goals), 120, "look-ups")
        assert self.problems == []

    def __enter__(self) -> DnsProber:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()


@contextmanager
def _run_dns_clients(cluster: LabCluster) -> Iterator[DnsProber]:
    """Runs containers and an upstream resolver on node 1. Yields their look-ups, which work by then."""
    node = cluster.node(1)
    resolv_conf = node.host.folder / "resolv.conf"
    before, upstream = resolv_conf.read_text(), node.host.popen([sys.executable, "-c", _UPSTREAM])
    try:
        resolv_conf.write_text("nameserver 127.0.53.10\n")
        here = {"node_affinity": f"node.id in ({node.name})", "reschedule_after": "10m"}
        cluster.deploy(1, "shop/db", 1, networks=["back"], internal=True, **here)
        cluster.deploy(1, "blog/db", 1, **here)
        containers = containers_by_app(cluster)
        shop, blog = (network_of(cluster, containers[app]) for app in ("shop/db", "blog/db"))
        own = gateway(cluster.get(1, f"/nodes/{node.name}")["network"]["subnet"])
        expected = [
            (shop, ENGINE_RESOLVER, "db", {containers["shop/db"]["ip_address"]}),
            (blog, ENGINE_RESOLVER, "www.example.com", {_OUTSIDE_ADDRESS}),
            (blog, ENGINE_RESOLVER, "db.shop", set()),
            (shop, ENGINE_RESOLVER, "www.example.com", set()),
            # Without the engine, which would hide a failure by asking another node.
            (blog, own, "db", {containers["blog/db"]["ip_address"]}),
            (blog, own, "www.example.com", {_OUTSIDE_ADDRESS}),
        ]

        def all_work() -> bool:
            return all(look_up(pid, name, 5, at=at) == wanted for pid, at, name, wanted in expected if wanted)

        wait_until(all_work, 60, "the names", errors=(OSError, DNSException))
        yield DnsProber(expected)
    finally:
        resolv_conf.write_text(before)
        upstream.kill()


def list_standbys(node: LabNode) -> set[psutil.Process]:
    found = set()
    for pid in node.host.all_pids():
        try:
            process = psutil.Process(pid)
            if any(STANDBY in word for word in process.cmdline()):
                found.add(process)
        except psutil.NoSuchProcess:
            continue
    return found


def _wait_replaced(node: LabNode, old: set[psutil.Process]) -> set[psutil.Process]:
    """Waits until the node has a single standby, which is none of `old`."""
    return wait_until(lambda: len(now := list_standbys(node)) == 1 and now - old, 120, "a new standby", poll_s=0.2)


def test_names_resolve_through_a_restart_and_while_all_daemons_are_down(cluster: LabCluster) -> None:
    _restart_and_kill(cluster, down_s=0)


@pytest.mark.soak
@pytest.mark.parametrize("hosts", [1, 3])
def test_names_resolve_through_half_a_minute_of_daemon_downtime(hosts: int, tmp_path: Path) -> None:
    with Lab(hosts) as lab, LabCluster(lab, data_dir=tmp_path) as cluster:
        durations_s = sorted(_restart_and_kill(cluster, down_s=30).durations_s)
        (standby,) = list_standbys(cluster.node(1))
        cpu_s = sum(standby.cpu_times()[:2])
        time.sleep(30)
        idle_cpu_s, memory = sum(standby.cpu_times()[:2]) - cpu_s, standby.memory_full_info()
    print(
        f"{len(durations_s)} look-ups: median {durations_s[len(durations_s) // 2] * 1000:.1f} ms, longest"
        f" {durations_s[-1] * 1000:.0f} ms. The standby: {cpu_s:.2f} s of CPU to start, {idle_cpu_s:.2f} s in 30 idle"
        f" seconds, {memory.uss / 2**20:.0f} MiB of its own, RSS {memory.rss / 2**20:.0f} MiB"
    )


def _restart_and_kill(cluster: LabCluster, *, down_s: float) -> DnsProber:
    node = cluster.node(1)
    with _run_dns_clients(cluster) as look_ups, look_ups:
        standby = _wait_replaced(node, set())
        assert node.sigterm() == 0
        look_ups.check_round()
        node.start()
        standby = _wait_replaced(node, standby)
        cluster.wait_ready(cluster.numbers)
        look_ups.check_round()

        with look_ups.killing():
            node.kill9()
        for number in cluster.numbers[1:]:
            cluster.node(number).kill9()
        time.sleep(down_s)
        look_ups.check_round()
        # Node 1 first: it finds no leader for a while.
        for number in cluster.numbers:
            cluster.node(number).start()
            look_ups.check_round()
        cluster.wait_ready(cluster.numbers)
        _wait_replaced(node, standby)
        look_ups.check_round()
    return look_ups


@pytest.mark.soak
def test_an_upgrade_starts_the_standby_and_a_downgrade_stops_it(tmp_path: Path) -> None:
    """The second node keeps the released version, so that the first one may return to it."""
    released = released_program(tmp_path / "release", "0e92af48")
    with Lab(2) as lab, LabCluster(lab, data_dir=tmp_path, program=released) as cluster:
        node = cluster.node(1)
        arguments = node.argv[len(released) :]

        def restart_as(*command: str) -> None:
            assert node.sigterm() == 0
            node.argv = list(command)
            node.start()
            cluster.wait_ready(cluster.numbers)

        with _run_dns_clients(cluster) as look_ups:
            assert not list_standbys(node)
            restart_as(*PROGRAM, *arguments)
            _wait_replaced(node, set())
            with look_ups:
                with look_ups.killing():
                    node.kill9()
                look_ups.check_round()
            node.start()
            cluster.wait_ready(cluster.numbers)
            restart_as(*released, *arguments)
            wait_until(lambda: not list_standbys(node), 60, "the end of the standby")
            new = cluster.deploy(1, "new", 1, node_affinity=f"node.id in ({node.name})")[0]
            pid, own = network_of(cluster, new), gateway(cluster.get(1, f"/nodes/{node.name}")["network"]["subnet"])
            wait_until(lambda: look_up(pid, "new", 5, at=own), 60, "a new name", errors=(OSError, DNSException))

            restart_as(*PROGRAM, *arguments)
            _wait_replaced(node, set())
            restart_as(*PROGRAM, *arguments, "--overlay", "off")
            wait_until(lambda: not list_standbys(node), 60, "the end of the standby without an overlay")


@pytest.mark.soak
def test_the_standby_outlives_the_container_of_its_daemon(tmp_path: Path) -> None:
    """The container has the options of the page "Installation", and this machine's programs in place of an image."""
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path) as cluster, _run_dns_clients(cluster) as look_ups:
        node = cluster.node(1)
        standby = _wait_replaced(node, set())
        shared = {"/usr", "/etc", "/lib", "/lib64", "/sbin", sys.prefix, sys.base_prefix, _ROOT}
        # Later engines refuse to drop a capability that this machine lacks.
        is_old = node.host.docker("version", "--format={{.Server.Version}}").startswith("20.")
        run = [
            *("run", "-d", "--name=hivemind", "--network=host", "--pid=host", "--cgroupns=host"),
            *(NEARLY_PRIVILEGED if is_old else f"--cap-add ALL {UNCONFINED}").split(),
            *(f"--volume={path}:{path}:ro" for path in shared if Path(path).exists()),
            *(f"--volume={path}:{path}" for path in ("/run/docker.sock", "/run/hivemind", tmp_path)),
            *(f"--volume={node.host.folder}/resolv.conf:/etc/resolv.conf", "--env=HIVEMIND_TRIVY=off"),
            *("busybox:local", *node.argv),
        ]
        with look_ups:
            assert node.sigterm() == 0
            for ending in (["stop", "--time=60"], ["kill"]):
                node.host.docker(*run)
                standby = _wait_replaced(node, standby)
                with look_ups.killing():
                    node.host.docker(*ending, "hivemind")
                node.host.docker("rm", "-f", "hivemind")
                look_ups.check_round()
                assert list_standbys(node) == standby
            node.start()
            _wait_replaced(node, standby)
            look_ups.check_round()
