"""Tests the real DNS standby process on loopback, with in-process resolvers that stop and start like daemons."""

import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import dns.asyncquery
import dns.message
import dns.rcode
import psutil
import pytest
import trio
from dns.exception import Timeout
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.node import NodeStatus
from consensus.replica.state_machine import StateMachine
from runtime.network.dns import service, standby_keeper
from runtime.network.dns.resolv_conf import ResolvConf
from runtime.network.dns.server import Resolver
from runtime.network.dns.service import DnsService
from runtime.network.dns.sockets import MAX_PENDING, PendingQueries, ResolverSockets
from runtime.network.dns.standby_keeper import StandbyController, connect_to_standby, terminate_standby
from runtime.network.dns.upstream import UpstreamResolvers
from runtime.supervision.error_boundary import current_component
from runtime.supervision.failures import FailureTracker
from tests.runtime.network.dns.cluster import Cluster
from tests.runtime.network.dns.test_service import FakeOverlay
from tests.runtime.network.dns.upstreams import FakeResolver, running
from tests.runtime.network.nft import test_isolation
from tests.support.addresses import free_port
from tests.support.processes import end_processes_of, processes_of
from tests.support.waiting import wait_until_async

_HOST = "127.0.54.1"
_NOBODY: frozenset[str] = frozenset()


class Node:
    """What outlasts the daemons of a node."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.identity = folder / "identity"
        self.identity.mkdir()
        self.path = folder / "dns.sock"
        self.port = free_port(_HOST)
        self.caught_up = trio.Event()

    @asynccontextmanager
    async def daemon(self, fsm: StateMachine, *, cluster_id: str = "c1") -> AsyncIterator[DnsService]:
        self.failures = FailureTracker()
        self.resolver = Resolver(fsm, dead=lambda: _NOBODY, upstream=UpstreamResolvers(ResolvConf))
        keeper = StandbyController(
            fsm, cluster_id=cluster_id, node_id="n1", dead=lambda: _NOBODY, identity=self.identity, path=self.path
        )
        names, overlay = DnsService(self.resolver, keeper, self.caught_up.wait, port=self.port), FakeOverlay()
        overlay.plan = replace(overlay.plan, subnet="127.0.54.0/24")

        async def run() -> None:
            current_component.set(self.failures.make_component_sink("dns"))
            await names.run(overlay)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run)
            yield names
            nursery.cancel_scope.cancel()

    async def wait_standby(self, fsm: StateMachine, *, other_than: psutil.Process | None = None) -> psutil.Process:
        """Waits until there is exactly one standby, and it has the machine's state."""

        async def ready() -> psutil.Process | None:
            found, processes = await connect_to_standby(self.path), processes_of(self.folder)
            if found is None:
                return None
            found.close()
            is_ready = found.greeting.index == fsm.index and len(processes) == 1 and processes[0] != other_than
            return processes[0] if is_ready else None

        return await wait_until_async(ready, 60, "a standby")

    async def wait_no_standby(self) -> None:
        async def is_gone() -> bool:
            return not processes_of(self.folder)

        await wait_until_async(is_gone, 60, "the end of the standby")

    async def look_up(self, name: str, *, tcp: bool = False, timeout_s: float = 60) -> set[str]:
        ask = dns.asyncquery.tcp if tcp else dns.asyncquery.udp
        answer = await ask(dns.message.make_query(name, "A"), _HOST, timeout=timeout_s, port=self.port)
        return {record.address for rrset in answer.answer for record in rrset}


@pytest.fixture
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    # The path of a socket has at most 107 bytes.
    folder = tmp_path_factory.mktemp("dns")
    yield Node(folder)
    end_processes_of(folder)


@pytest.mark.slow
async def test_no_query_is_lost_while_daemons_restart(node: Node) -> None:
    cluster, rounds = Cluster(), 0
    cluster.deploy("web", 1)

    async def keep_asking() -> None:
        nonlocal rounds
        while True:
            assert await node.look_up("web") == await node.look_up("web", tcp=True) == {"10.244.0.2"}
            rounds += 1
            await trio.sleep(0.005)

    async def wait_ten_rounds() -> None:
        before = rounds
        await wait_until_async(lambda: _is_true(rounds > before + 10), 60, "ten look-ups")

    async with trio.open_nursery() as nursery:
        async with node.daemon(cluster.fsm):
            first = await node.wait_standby(cluster.fsm)
            nursery.start_soon(keep_asking)
            cluster.deploy("db", 1)
            await node.wait_standby(cluster.fsm)
        assert await node.look_up("db") == await node.look_up("db", tcp=True) == {"10.244.0.3"}

        # The replica of the next daemon is behind at first, and would deny both names.
        restarted = StateMachine()
        async with node.daemon(restarted) as names:
            await wait_ten_rounds()
            # Then it learns that the cluster has counted the node as lost, which leaves both names without addresses.
            cluster.accepted(c.DeleteApp("db"), c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST, "b1"))
            restarted.restore(cluster.fsm.freeze()())
            node.caught_up.set()
            await wait_ten_rounds()
            assert node.resolver.counters.queries == 0
            cluster.accepted(c.StartNode("n1", "b2", cluster.state.nodes["n1"].facts))
            restarted.restore(cluster.fsm.freeze()())
            await node.wait_standby(restarted, other_than=first)
            assert await node.look_up("db") == set()
            assert node.resolver.counters.queries > 0
            nursery.cancel_scope.cancel()
            with trio.CancelScope(shield=True):
                await names.remove()
    assert (processes_of(node.folder), sorted(node.folder.iterdir())) == ([], [node.identity])


@pytest.mark.slow
async def test_a_daemon_without_a_leader_takes_over_eventually(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "_RETURN_S", 0.1)
    cluster = Cluster()
    cluster.deploy("web", 1)
    async with node.daemon(cluster.fsm):
        first = await node.wait_standby(cluster.fsm)
    async with node.daemon(cluster.fsm):
        await node.wait_standby(cluster.fsm, other_than=first)
        assert (await node.look_up("web"), node.resolver.counters.queries) == ({"10.244.0.2"}, 1)


async def _is_true(value: bool) -> bool:
    return value


@pytest.mark.slow
async def test_a_standby_that_dies_or_hangs_is_reported_and_replaced(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = Cluster()
    cluster.deploy("web", 1)
    async with node.daemon(cluster.fsm):
        first = await node.wait_standby(cluster.fsm)
        first.kill()
        second = await node.wait_standby(cluster.fsm, other_than=first)
        assert [failure.unit for failure in node.failures.list_current()["dns"]] == ["standby"]
        with monkeypatch.context() as patch:
            patch.setattr(standby_keeper, "_CONFIRMATION_TIMEOUT_S", 0.1)
            second.suspend()
            cluster.deploy("db", 1)
            await wait_until_async(lambda: _is_true(second not in processes_of(node.folder)), 60, "its end")
        third = await node.wait_standby(cluster.fsm, other_than=second)
    assert await node.look_up("db") == {"10.244.0.3"}

    third.suspend()
    monkeypatch.setattr(standby_keeper, "_GREETING_TIMEOUT_S", 0.1)
    assert await connect_to_standby(node.path) is None
    ResolverSockets.bind(_HOST, node.port).close()


@pytest.mark.slow
async def test_the_standby_exits_when_it_is_no_longer_needed(node: Node) -> None:
    cluster, empty = Cluster(), Cluster()
    cluster.deploy("web", 1)
    async with node.daemon(cluster.fsm):
        await node.wait_standby(cluster.fsm)
    await terminate_standby(node.path, owner="c1/another-node")
    assert await node.look_up("web") == {"10.244.0.2"}
    # A daemon of another cluster does not wait for the old records. Without tasks, it starts no standby.
    async with node.daemon(empty.fsm, cluster_id="c2"):
        await node.wait_no_standby()
        await wait_until_async(lambda: node.look_up("localhost", timeout_s=0.1), 60, "its own port", errors=(Timeout,))
        assert (await node.look_up("web"), processes_of(node.folder)) == (set(), [])
        empty.deploy("other", 1)
        await node.wait_standby(empty.fsm)
    node.identity.rmdir()
    await node.wait_no_standby()


@pytest.mark.slow
async def test_the_standby_answers_what_the_daemon_has_left_unanswered(node: Node) -> None:
    cluster, query = Cluster(), dns.message.make_query("web", "A")
    cluster.deploy("web", 1)
    keeper = StandbyController(
        cluster.fsm, cluster_id="c1", node_id="n1", dead=lambda: _NOBODY, identity=node.identity, path=node.path
    )
    with (
        ResolverSockets.bind(_HOST, node.port) as sockets,
        PendingQueries() as pending,
        trio.socket.socket(type=socket.SOCK_DGRAM) as client,
    ):
        await client.connect(sockets.address)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keeper.maintain_standby, sockets, pending, None)
            await node.wait_standby(cluster.fsm)
            pending.remove(pending.add(dns.message.make_query("answered", "A").to_wire(), client.getsockname()))
            pending.add(query.to_wire(), client.getsockname())
            nursery.cancel_scope.cancel()
        with trio.fail_after(60):
            assert query.is_response(dns.message.from_wire(await client.recv(512)))


@pytest.mark.slow
async def test_a_stopping_resolver_finishes_a_forwarded_query() -> None:
    slow, query = FakeResolver({"example.com": "198.51.100.7"}, "silent"), dns.message.make_query("example.com", "A")
    async with running(slow) as (servers, port):
        upstream = UpstreamResolvers(lambda: ResolvConf(tuple(servers)), port=port)
        resolver = Resolver(Cluster().fsm, dead=lambda: _NOBODY, upstream=upstream)
        with (
            ResolverSockets.bind(_HOST, 0) as sockets,
            PendingQueries() as pending,
            trio.socket.socket(type=socket.SOCK_DGRAM) as client,
        ):
            await client.sendto(query.to_wire(), sockets.address)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(resolver.serve, sockets, pending)
                await wait_until_async(lambda: _is_true(bool(slow.asked)), 60, "the forwarded query")
                assert [wire for wire, _ in pending.iterate_pending()] == [query.to_wire()]
                # The resolver asks again after a second.
                slow.behavior = ""
                nursery.cancel_scope.cancel()
            assert list(pending.iterate_pending()) == []
            with trio.fail_after(60):
                assert dns.message.from_wire(await client.recv(512)).answer


async def test_a_container_missing_from_the_last_records_cannot_resolve_other_containers() -> None:
    feed = test_isolation.cluster()
    test_isolation.run(feed, "db", "10.244.0.2", networks=["back"])
    resolver = Resolver(feed.fsm, dead=lambda: _NOBODY, upstream=UpstreamResolvers(ResolvConf), refuses_unknown=True)
    query = dns.message.make_query("db", "A").to_wire()
    answer = await resolver._answer_or_forward(query, "10.244.0.9", resolver._identify_client("10.244.0.9"), tcp=False)
    assert dns.message.from_wire(query[:2] + answer).rcode() == dns.rcode.SERVFAIL
    assert await resolver._answer_or_forward(query[:14], "10.244.0.9", None, tcp=False) is None


def test_pending_queries_are_limited_and_an_oversized_one_does_not_affect_others() -> None:
    client = "10.244.0.2", 5353
    with PendingQueries() as pending:
        slots = [pending.add(bytes(4096) if number % 2 else b"small", client) for number in range(MAX_PENDING)]
        assert (None in slots, pending.add(b"one too many", client)) == (False, None)
        assert list(pending.iterate_pending()) == [(b"small", client)] * (MAX_PENDING // 2)


@pytest.mark.slow
def test_the_standby_imports_no_daemon_only_modules() -> None:
    """These would add about 9 MB on every node."""
    program = "import sys, runtime.network.dns.standby; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert not {"structlog", "consensus.replica.state_machine", "psutil"}.intersection(loaded)
