"""Tests conntrack cleanup for removed and stopping backends, in a network namespace with real rules."""

import ipaddress
import json
import select
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from runtime.network.nft import conntrack
from runtime.network.nft.compiler import RulesetCompiler
from runtime.network.nft.connection_resets import reset_connections
from runtime.network.nft.ruleset import make_replace_table_commands
from tests.consensus.making import Feed, running, spec
from tests.runtime.network.nft.overlay_state import overlay_cluster, serve
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.needs("root", "nft"),
]

_BACKENDS = ("10.244.0.2", "10.244.0.3")
_NODE = "192.0.2.7"
_TCP_REPAIR = 19
_PORT, _PUBLISHED = 53, 5353


@contextmanager
def _run_udp_backends() -> Iterator[None]:
    """Runs a server per backend that answers each datagram with its address."""
    servers = []
    for address in _BACKENDS:
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((address, _PORT))
        servers.append(server)

    def serve_one(server: socket.socket, address: str) -> None:
        while (received := server.recvfrom(64))[0] != b"end":
            server.sendto(address.encode(), received[1])

    threads = [threading.Thread(target=serve_one, args=pair) for pair in zip(servers, _BACKENDS, strict=True)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        for server, thread in zip(servers, threads, strict=True):
            server.sendto(b"end", server.getsockname())
            thread.join(60)
            server.close()


def _apply_rules(feed: Feed, compiler: RulesetCompiler) -> int:
    """Applies the current rules. Returns the number of clients that were reassigned."""
    ruleset = compiler.update(feed.state, {"dns"}, {})
    assert ruleset is not None
    rules = json.dumps({"nftables": make_replace_table_commands(ruleset)})
    subprocess.run(["nft", "-j", "-f", "-"], input=rules, text=True, check=True)
    overlay, frontends = compiler.take_changed_udp_backends()
    assert overlay is not None
    return conntrack.delete_stale_udp_entries(frontends, overlay, compiler.take_newly_served_udp_ports())


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("published", [False, True])
def test_a_client_of_a_removed_backend_is_moved_to_another(own_network: None, published: bool, restarted: bool) -> None:
    """Also if the backend was removed while no daemon ran (`restarted`)."""
    for words in ("link set lo up", "route add 10.245.0.0/16 dev lo", f"address add {_NODE}/32 dev lo"):
        subprocess.run(["ip", *words.split()], check=True)
    for address in _BACKENDS:
        subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    tasks = serve(feed, "dns", dict.fromkeys(_BACKENDS, "n1"), port=_PORT, host_port=_PUBLISHED, protocol="udp")
    assert _apply_rules(feed, compiler) == 0
    frontend = (_NODE, _PUBLISHED) if published else (feed.state.services["dns"].virtual_ip, _PORT)
    with _run_udp_backends(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(60)
        client.connect(frontend)

        def ask() -> str:
            client.send(b"?")
            return client.recv(64).decode()

        first = ask()
        assert {ask() for _ in range(4)} == {first}
        feed.accepted(c.RemoveTasks([tasks[_BACKENDS.index(first)]]))
        assert _apply_rules(feed, RulesetCompiler("n1") if restarted else compiler) == 1
        assert {ask() for _ in range(4)} == set(_BACKENDS) - {first}
        assert _apply_rules(feed, compiler) == 0


def test_an_early_client_is_forwarded_by_the_kernel_once_the_replica_serves(own_network: None) -> None:
    """Its entry would keep it with the daemon's socket, which hides it from the replica despite the mode `host`."""
    for words in ("link set lo up", *(f"address add {each}/32 dev lo" for each in (_NODE, *_BACKENDS))):
        subprocess.run(["ip", *words.split()], check=True)
    subprocess.run(["ip", "route", "add", "198.51.100.0/24", "dev", "lo", "src", _NODE], check=True)
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    feed.accepted(c.DeployApp(spec("dns", ports=[Port(_PORT, _PUBLISHED, "udp", mode="host")])))
    _apply_rules(feed, compiler)
    with _run_udp_backends(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(60)
        # The second entry is that of a server on another machine, and must stay.
        for address in (_NODE, "198.51.100.1"):
            client.sendto(b"?", (address, _PUBLISHED))
        (task,) = feed.tasks("dns")
        feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1")]))
        feed.report(replace(running(), ip_address=_BACKENDS[0]), task.id)
        assert _apply_rules(feed, compiler) == 1
        client.sendto(b"?", (_NODE, _PUBLISHED))
        assert client.recv(64).decode() == _BACKENDS[0]


def test_a_connection_attempt_to_a_lost_replica_moves_to_another(own_network: None) -> None:
    """Its entry would also lead the next connection from the same port to the lost replica."""
    lost, kept = "10.244.1.2", _BACKENDS[0]
    for words in ("link set lo up", "route add 10.244.0.0/15 dev lo", f"address add {kept}/32 dev lo"):
        subprocess.run(["ip", *words.split()], check=True)
    feed, compiler = overlay_cluster(), RulesetCompiler("n1")
    serve(feed, "dns", {lost: "n2"}, port=_PORT)
    _apply_rules(feed, compiler)
    with socket.create_server((kept, _PORT)) as server, socket.socket() as client:
        client.setblocking(False)
        client.connect_ex((feed.state.services["dns"].virtual_ip, _PORT))
        (task,) = feed.state.list_app_tasks("dns")
        status = replace(task.status, ip_address=kept)
        feed.accepted(c.ReportTasks("n2", [c.TaskReport(task.id, status)]))
        _apply_rules(feed, compiler)
        (attempt,) = conntrack.list_tcp_flows(False, mentioning=[socket.inet_aton(lost)])
        assert trio.run(reset_connections, [ipaddress.ip_network(lost)]) == 1
        assert select.select([], [client], [], 60)[1]
        assert client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
        # A second reset has listed the attempt too, and comes late.
        conntrack.delete_tcp_flows([attempt])
        with server.accept()[0] as accepted:
            accepted.sendall(b"!")
            client.settimeout(10)
            assert client.recv(1) == b"!"


def test_a_connection_to_an_exempt_address_stays_open_while_its_server_knows_it(own_network: None) -> None:
    address = _BACKENDS[0]
    for words in ("link set lo up", "route add 10.244.0.0/15 dev lo", f"address add {address}/32 dev lo"):
        subprocess.run(["ip", *words.split()], check=True)
    feed = overlay_cluster()
    serve(feed, "dns", {address: "n2"}, port=_PORT)
    _apply_rules(feed, RulesetCompiler("n1"))
    with socket.create_server((address, _PORT)) as server, socket.create_connection((address, _PORT), 60) as client:
        accepted, _ = server.accept()
        with accepted:
            tickle_spared = partial(trio.run, reset_connections, [ipaddress.ip_network(address)], lambda: [address])
            assert tickle_spared() == 0
            accepted.sendall(b"!")
            assert client.recv(1) == b"!"
            # In this mode, a socket is closed without a packet.
            accepted.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
        # The kernel challenges a socket's wrong segments twice a second at most.
        wait_until(lambda: not tickle_spared() and select.select([client], [], [], 0)[0], 30, "the reset")
        with pytest.raises(ConnectionResetError):
            client.recv(1)


@pytest.mark.parametrize(
    ("frontend", "leaving", "staying"), [(_NODE, *_BACKENDS), ("fd00::7", "fd00:0::2", "fd00::3")], ids=["v4", "v6"]
)
def test_only_closed_nat_connections_of_a_stopping_backend_are_deleted(
    own_network: None, frontend: str, leaving: str, staying: str
) -> None:
    is_ipv6 = ":" in frontend
    table, family = ("ip6", socket.AF_INET6) if is_ipv6 else ("ip", socket.AF_INET)
    subprocess.run(["sysctl", "-qw", "net.ipv6.conf.lo.disable_ipv6=0"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for address in (frontend, leaving, staying):
        subprocess.run(["ip", "address", "add", address, "dev", "lo", *["nodad"] * is_ipv6], check=True)
    chain = "type nat hook output priority -100; dnat to tcp dport map"
    rules = f"table {table} t {{ chain c {{ {chain} {{ 1 : {leaving}, 2 : {staying} }}; }}; }}"
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)
    with ExitStack() as stack:
        targets = {(frontend, 1): leaving, (frontend, 2): staying, (leaving, 3): leaving}
        servers = {
            target: stack.enter_context(socket.create_server((backend, target[1]), family=family))
            for target, backend in targets.items()
        }
        for target, server in servers.items():
            with socket.create_connection(target, 60) as client:
                server.accept()[0].close()
                assert client.recv(1) == b""
        client = stack.enter_context(socket.create_connection((frontend, 1), 60))
        accepted = stack.enter_context(servers[frontend, 1].accept()[0])

        wait_until(lambda: Path("/proc/thread-self/net/nf_conntrack").read_text().count("TIME_WAIT") == 3, 60, "closed")
        assert conntrack.delete_closed_tcp_flows(leaving) == 1
        assert conntrack.delete_closed_tcp_flows(leaving) == 0
        accepted.sendall(b"!")
        assert client.recv(1) == b"!"
        assert conntrack.delete_closed_tcp_flows(staying) == 1
