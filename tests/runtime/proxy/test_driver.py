"""Tests the proxy driver with the real HAProxy, on two local nodes that share a State."""

import os
import random
import shutil
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import httpx2
import psutil
import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus.commands import AddNode, Batch, CreateDeployment, DeleteApp, ReportTasks, StartNode, TaskReport
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec, Port
from consensus.model.certificate import Certificate, IssuedCertificate, PemBundle
from consensus.model.deployment import Change
from consensus.model.domain_settings import DomainSettings
from consensus.model.http_route import HttpRoute
from consensus.model.node import ConditionKind, NodeFacts
from consensus.model.setting import Setting
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.network.dial import SERVICE, Dialer, DialFailed, MeshServer
from runtime.network.routes import Backend
from runtime.node.conditions import NodeConditions
from runtime.peers.rpc import NodeRpc
from runtime.proxy import driver
from runtime.proxy.config_assembly import assemble_config
from runtime.proxy.drain import RequestDrain
from runtime.proxy.driver import DaemonServices, ProxyDriver
from runtime.proxy.haproxy import Haproxy, find_haproxy_binary
from runtime.proxy.relays import Relays
from runtime.trees import remove_tree
from tests.runtime.local_cluster import LocalCluster
from tests.runtime.peer_net import PeerNet
from tests.support.addresses import free_port
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.haproxy
SHOP = "shop.example.com"
ANY_CERTIFICATE = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
ANY_CERTIFICATE.check_hostname, ANY_CERTIFICATE.verify_mode = False, ssl.CERT_NONE


class Certificates:
    def __init__(self) -> None:
        self.bundles: dict[str, PemBundle] = {}

    async def current(self) -> Mapping[str, PemBundle]:
        await trio.lowlevel.checkpoint()
        return dict(self.bundles)


class Proxies:
    """The drivers of nodes n1 and n2, each with its own address, and containers that answer with their name."""

    def __init__(self, nursery: trio.Nursery, folder: Path) -> None:
        self.nursery = nursery
        self.folder = folder
        self.cluster = LocalCluster()
        self.peers = PeerNet(nursery)
        block = f"127.{random.randint(1, 254)}.{random.randint(0, 254)}"
        self.addresses = {"n1": f"{block}.1", "n2": f"{block}.2"}
        self.container_address = f"{block}.100"
        self.certificates = Certificates()
        self.token_key = bytes(32)
        self.gate = None
        self.conditions = {node_id: NodeConditions() for node_id in self.addresses}
        self.drivers: dict[str, ProxyDriver] = {}
        self.drains: dict[str, RequestDrain] = {}
        self._scopes: dict[str, trio.CancelScope] = {}
        ports = set[int]()
        while len(ports) < 2:
            ports.add(free_port(self.addresses["n1"]))
        self.ports = DomainSettings(http_port=ports.pop(), https_port=ports.pop())

    async def start(self) -> None:
        fsm = self.cluster.fsm
        for key in ("domains.http_port", "domains.https_port"):
            port = Setting(key=key, value=getattr(self.ports, key.removeprefix("domains.")), set_at_s=0.0)
            fsm.state = replace(fsm.state, settings=fsm.state.settings.set(key, port))
        for number, (node_id, address) in enumerate(self.addresses.items()):
            facts = NodeFacts(address=address, api_port=1, peer_port=number, feature_level=LEVEL)
            await self.cluster.do(AddNode(node_id=node_id, facts=facts))
            await self.cluster.do(StartNode(node_id=node_id, boot_id="b", facts=facts))
            server = MeshServer(node_id, self.cluster.fsm, idle_s=60.0, udp_idle_s=60.0)
            self.peers.channel(node_id).serve_stream(SERVICE, server.handle)
            self.run(node_id)

    def _memory(self, node_id: str) -> Path:
        return Path(f"/dev/shm/hivemind-test-{os.getpid()}-{node_id}")

    def haproxy(self, node_id: str) -> Haproxy:
        return Haproxy(self._memory(node_id), self.folder / f"{node_id}.log")

    def run(self, node_id: str) -> None:
        """Start the driver of a node, as its daemon does."""
        requests = self.folder / f"{node_id}.log"
        driver = self.drivers[node_id] = ProxyDriver(
            node_id=node_id,
            fsm=self.cluster.fsm,
            dialer=Dialer(node_id, self.peers.channel(node_id)),
            folder=MemoryFolder(self._memory(node_id)),
            requests=requests,
            bind=self.addresses[node_id],
            services=DaemonServices(
                api="http://127.0.0.1:1",
                to_api=None,
                gate=lambda stream: self.gate(stream),
                certificates=self.certificates,
                secret=lambda namespace, name: b"",
                token_key=lambda: self.token_key,
            ),
            local_overlay=lambda state, node_id: None,
            conditions=self.conditions[node_id],
            caught_up=self.cluster.caught_up,
        )
        nodes = NodeRpc(node_id, self.peers.channel(node_id), lambda: 0)
        self.drains[node_id] = RequestDrain(
            nodes, lambda: self.cluster.fsm.state, driver.find_replicas_with_requests, driver.may_route_to
        )

        async def run() -> None:
            with trio.CancelScope() as self._scopes[node_id]:
                await driver.run()

        self.nursery.start_soon(run)

    async def reloads(self, node_id: str) -> tuple[int, int]:
        """The process of HAProxy, and how often it was reloaded."""
        found = await self.haproxy(node_id).processes()
        assert found is not None
        return found.master, found.reloads

    def stop(self, node_id: str) -> None:
        self._scopes[node_id].cancel()

    async def container(self, name: str) -> int:
        """Starts an HTTP server and returns its port."""

        async def serve(stream: trio.SocketStream) -> None:
            head = b""
            with suppress(trio.BrokenResourceError):
                async for data in stream:
                    head += data
                    while b"\r\n\r\n" in head:
                        head = head.partition(b"\r\n\r\n")[2]
                        await stream.send_all(
                            b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(name), name.encode())
                        )

            await stream.aclose()

        listeners = await self.nursery.start(partial(trio.serve_tcp, serve, 0, host=self.container_address))
        return int(listeners[0].socket.getsockname()[1])

    async def deploy(self, spec: AppSpec) -> list[str]:
        """Deploys an app with a replica on each node."""
        task_ids = await self.cluster.deploy(spec, "n1")
        for task_id, node_id in zip(task_ids, self.addresses, strict=False):
            state = self.cluster.fsm.state
            task = replace(state.tasks[task_id], node_id=node_id)
            self.cluster.fsm.state = replace(state, tasks=state.tasks.set(task_id, task))
        return task_ids

    async def running(self, task_id: str, port: int, health: Health = Health.HEALTHY) -> None:
        status = TaskStatus(
            state=TaskState.RUNNING, health=health, ip_address=self.container_address, port_map={80: port}
        )
        node_id = self.cluster.task(task_id).node_id
        assert node_id is not None
        await self.cluster.do(ReportTasks(node_id=node_id, reports=[TaskReport(task_id, status)]))

    async def get(self, node_id: str, path: str = "/", host: str = SHOP) -> httpx2.Response | None:
        async with httpx2.AsyncClient(timeout=30, trust_env=False, verify=ANY_CERTIFICATE) as client:
            url = f"http://{self.addresses[node_id]}:{self.ports.http_port}{path}"
            try:
                return await client.get(url, headers={"host": host})
            except httpx2.TransportError:
                return None

    async def answers(self, node_id: str, *expected: str, path: str = "/") -> None:
        """Returns when the node leads requests to exactly these containers."""
        seen: set[str] = set()
        with trio.fail_after(60):
            while seen != set(expected):
                found = [await self.get(node_id, path) for _ in range(2 * len(expected))]
                seen = {"" if answer is None else answer.text for answer in found}
                await trio.sleep(0.02)


@asynccontextmanager
async def run_proxies(folder: Path) -> AsyncIterator[Proxies]:
    async with trio.open_nursery() as nursery:
        net = Proxies(nursery, folder)
        try:
            await net.start()
            yield net
        finally:
            nursery.cancel_scope.cancel()
            with trio.CancelScope(shield=True):
                for each in net.drivers.values():
                    await each.remove()


class Load:
    """Requests without a pause, over connections that stay open and over new ones, until `end`."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._goes_on = True
        self.answers: Counter[str] = Counter()
        self.problems: list[str] = []

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(self._send, True)
            nursery.start_soon(self._send, False)

    def end(self) -> None:
        self._goes_on = False

    async def wait_served_by(self, *names: str) -> None:
        """Returns when each of these containers has answered more than 20 requests."""
        with trio.fail_after(60):
            while min(self.answers[name] for name in names) <= 20:  # noqa: ASYNC110
                await trio.sleep(0.02)

    async def _send(self, keep: bool) -> None:
        while self._goes_on:
            async with httpx2.AsyncClient(timeout=30, trust_env=False, verify=ANY_CERTIFICATE) as client:
                while self._goes_on:
                    try:
                        answer = await client.get(self._url, headers={"host": SHOP}, extensions={"sni_hostname": SHOP})
                        answer.raise_for_status()
                        self.answers[answer.text] += 1
                    except httpx2.HTTPError as error:
                        self.problems.append(repr(error))
                    if not keep:
                        break


def make_web_spec(**route: object) -> AppSpec:
    routes = [HttpRoute(**{"domain": SHOP, "tls": "off", **route})]
    return AppSpec(name="web", image="i", replicas=2, ports=[Port(container_port=80)], routes=routes)


async def test_no_request_fails_during_configuration_changes(tmp_path: Path) -> None:
    async with run_proxies(tmp_path) as net, trio.open_nursery() as load:
        first, second = await net.deploy(make_web_spec())
        ports = {name: await net.container(name) for name in ("a", "b", "c")}
        await net.running(first, ports["a"])
        await net.running(second, ports["b"])
        for node_id in net.addresses:
            await net.answers(node_id, "a", "b")
        loads = [Load(f"http://{address}:{net.ports.http_port}/") for address in net.addresses.values()]
        for each in loads:
            load.start_soon(each.run)

        reloads = await net.reloads("n1")
        # A replica leaves and comes back with another address, as when its container is restarted.
        await net.running(first, ports["a"], Health.UNHEALTHY)
        for node_id in net.addresses:
            await net.answers(node_id, "b")
        await net.running(first, ports["c"])
        for node_id in net.addresses:
            await net.answers(node_id, "b", "c")
        await net.running(first, ports["a"])
        for node_id in net.addresses:
            await net.answers(node_id, "a", "b")
        assert await net.reloads("n1") == reloads

        # Another route needs a reload, which starts the program again.
        blog = AppSpec(
            name="blog",
            image="i",
            ports=[Port(container_port=80)],
            routes=[HttpRoute(domain=SHOP, path="/blog", tls="off")],
        )
        (post,) = await net.deploy(blog)
        await net.running(post, ports["c"])
        await net.answers("n1", "c", path="/blog/1")
        assert await net.reloads("n1") > reloads

        # Replicas that leave soon after a reload also leave the old workers.
        await net.running(first, ports["a"], Health.UNHEALTHY)
        await net.answers("n1", "b")

        # The next daemon takes the proxy over. Meanwhile, no relay leads to the other node.
        await net.running(first, ports["a"])
        await net.answers("n1", "a", "b")
        for each in loads:
            await each.wait_served_by("a", "b")
        master, _ = await net.reloads("n1")
        net.stop("n1")
        await trio.sleep(0.3)
        net.run("n1")
        await net.running(second, ports["b"], Health.UNHEALTHY)
        await net.answers("n1", "a")
        assert (await net.reloads("n1"))[0] == master
        for each in loads:
            each.end()

    assert [each.problems for each in loads] == [[], []]


async def test_a_certificate_is_renewed_under_load(tmp_path: Path) -> None:
    async with run_proxies(tmp_path) as net, trio.open_nursery() as load:
        (task,) = await net.deploy(replace(make_web_spec(tls="auto"), replicas=1))
        await net.running(task, await net.container("a"))
        waiting = await _poll_until(net, 503)
        assert "certificate" in waiting.text

        await _issue_certificate(net, self_signed(SHOP))
        moved = await _poll_until(net, 308)
        assert moved.headers["location"] == f"https://{SHOP}/x?y=1"

        requests = Load(f"https://{net.addresses['n1']}:{net.ports.https_port}/")
        load.start_soon(requests.run)
        reloads = await net.reloads("n1")
        before = await _fetch_served_certificate(net)
        for _ in range(3):
            renewed = self_signed(SHOP)
            await _issue_certificate(net, renewed)
            with trio.fail_after(60):
                while await _fetch_served_certificate(net) != ssl.PEM_cert_to_DER_cert(renewed.chain):  # noqa: ASYNC110
                    await trio.sleep(0.02)
        assert before != await _fetch_served_certificate(net)
        assert await net.reloads("n1") == reloads
        await requests.wait_served_by("a")
        requests.end()
    assert requests.problems == []


async def test_a_new_haproxy_version_takes_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pytestconfig) -> None:
    monkeypatch.setattr(driver, "WATCH_S", 0.3)
    program, folder = find_haproxy_binary(), tmp_path / "bin"
    if pytestconfig.getoption("--programs-of"):
        pytest.skip("a script starts that HAProxy, and is not its program")
    folder.mkdir()
    shutil.copy(program, folder / "haproxy")
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
    async with run_proxies(tmp_path) as net, trio.open_nursery() as load:
        (task,) = await net.deploy(replace(make_web_spec(), replicas=1))
        await net.running(task, await net.container("a"))
        await net.answers("n1", "a")
        requests = Load(f"http://{net.addresses['n1']}:{net.ports.http_port}/")
        load.start_soon(requests.run)
        master, reloads = await net.reloads("n1")
        # As package managers replace files.
        shutil.copy(program, folder / "new")
        (folder / "new").rename(folder / "haproxy")
        with trio.fail_after(60):
            while await net.reloads("n1") == (master, reloads):  # noqa: ASYNC110
                await trio.sleep(0.02)
        assert await net.reloads("n1") == (master, reloads + 1)
        assert not net.haproxy("n1").is_outdated()
        await net.answers("n1", "a")
        await requests.wait_served_by("a")
        requests.end()
    assert requests.problems == []


async def _poll_until(net: Proxies, status: int) -> httpx2.Response:
    with trio.fail_after(60):
        while (answer := await net.get("n1", "/x?y=1")) is None or answer.status_code != status:  # noqa: ASYNC110
            await trio.sleep(0.02)
    return answer


async def _issue_certificate(net: Proxies, bundle: PemBundle, domain: str = SHOP) -> None:
    issued = IssuedCertificate(
        chain=bundle.chain, domains=(domain,), key=b"", data_key="", not_before_s=0.0, not_after_s=9e9, issuer="test"
    )
    row = Certificate(name=domain, source="acme", issued=issued, created_at_s=0.0, updated_at_s=0.0)
    net.certificates.bundles[domain] = bundle
    fsm = net.cluster.fsm
    fsm.state = replace(fsm.state, certificates=fsm.state.certificates.set(domain, row))
    await net.cluster.do(StartNode(node_id="n2", boot_id="b", facts=fsm.state.nodes["n2"].facts))


async def _fetch_served_certificate(net: Proxies) -> bytes:
    """The certificate that a new connection gets."""
    plain = await trio.open_tcp_stream(net.addresses["n1"], net.ports.https_port)
    async with trio.SSLStream(plain, ANY_CERTIFICATE, server_hostname=SHOP, https_compatible=True) as stream:
        await stream.do_handshake()
        found = stream.getpeercert(binary_form=True)
        assert isinstance(found, bytes)
        return found


async def test_a_taken_port_is_reported_and_opened_later(tmp_path: Path) -> None:
    async with run_proxies(tmp_path) as net:
        with socket.socket() as other:
            # Its holder would share the port.
            other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            other.bind((net.addresses["n1"], net.ports.http_port))
            other.listen()
            (task,) = await net.deploy(replace(make_web_spec(), replicas=1))
            await net.running(task, await net.container("a"))
            with trio.fail_after(60):
                await net.conditions["n1"].wait_until_set(ConditionKind.DOMAINS_CLOSED)
            (condition,) = net.conditions["n1"].all()
            assert (
                condition.message == f"port {net.ports.http_port} cannot be opened for domains: address already in use"
            )
        await net.answers("n1", "a")
        await net.answers("n2", "a")
        with trio.fail_after(60):
            while net.conditions["n1"].all():  # noqa: ASYNC110
                await trio.sleep(0.02)
        # A node that leaves ends its proxy for good, although the route still exists.
        await net.drivers["n2"].remove()
        await net.running(task, await net.container("b"))
        await net.answers("n1", "b")
        assert await net.get("n2") is None
        await net.cluster.do(DeleteApp(name="web"))
        with trio.fail_after(60):
            while await net.haproxy("n1").processes() is not None:  # noqa: ASYNC110
                await trio.sleep(0.02)


async def test_a_port_is_opened_as_soon_as_the_app_that_published_it_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(driver.Backoff, "next_delay_s", lambda self: 3600.0)
    async with run_proxies(tmp_path) as net:
        await net.deploy(AppSpec(name="nginx", image="nginx", replicas=0, ports=[Port(80, net.ports.http_port)]))
        with socket.create_server((net.addresses["n1"], net.ports.http_port)):
            (task,) = await net.deploy(replace(make_web_spec(), replicas=1))
            await net.running(task, await net.container("a"))
            assert await net.drivers["n1"].sync()
            (condition,) = net.conditions["n1"].all()
            assert "app nginx publishes it" in condition.message
        await net.cluster.do(DeleteApp(name="nginx"))
        await net.answers("n1", "a")


async def test_only_the_route_that_haproxy_rejects_is_omitted_at_a_cold_start(tmp_path: Path) -> None:
    async with run_proxies(tmp_path) as net:
        await _issue_certificate(net, PemBundle(chain=self_signed(SHOP).chain, key=self_signed(SHOP).key))
        routes = [HttpRoute(domain=SHOP, tls="off"), HttpRoute(domain=SHOP, path="/admin", keep_http=True)]
        (task,) = await net.deploy(replace(make_web_spec(), replicas=1, routes=routes))
        await net.running(task, await net.container("a"))
        await net.answers("n1", "a")
        closed = await net.get("n1", "/admin")
        assert closed is not None
        assert closed.status_code == 503
        with trio.fail_after(60):
            await net.conditions["n1"].wait_until_set(ConditionKind.DOMAINS_CLOSED)
        (condition,) = net.conditions["n1"].all()
        assert condition.message.startswith(f"{SHOP}: route /admin is left out: haproxy refuses it: ")
        await _issue_certificate(net, self_signed(SHOP))
        await net.answers("n1", "a", path="/admin")


async def test_open_connections_end_with_a_response_after_a_handover(tmp_path: Path) -> None:
    """The client then connects anew, and so reaches the successor of a floating address."""
    async with run_proxies(tmp_path) as net, httpx2.AsyncClient(timeout=30, trust_env=False) as client:
        first, _ = await net.deploy(make_web_spec())
        await net.running(first, await net.container("a"))
        await net.answers("n1", "a")

        async def is_closed() -> bool:
            answer = await client.get(f"http://{net.addresses['n1']}:{net.ports.http_port}/", headers={"host": SHOP})
            assert answer.text == "a"
            return bool(answer.headers.get("connection") == "close")

        assert not await is_closed()
        net.drivers["n1"].close_keep_alive_connections()
        await wait_until_async(is_closed, 60, "a response that ends the connection")


async def test_replica_changes_do_not_recompute_other_routes(tmp_path, monkeypatch):
    assembled = []

    def note_assembly(node, *arguments, **options):
        assembled.append(node.node_id)
        return assemble_config(node, *arguments, **options)

    monkeypatch.setattr(driver, "assemble_config", note_assembly)
    async with run_proxies(tmp_path) as net:
        first, second = await net.cluster.deploy(make_web_spec(), "n1")
        ports = {name: await net.container(name) for name in "abc"}
        await net.running(first, ports["a"])
        await net.answers("n1", "a")
        await net.running(second, ports["b"])
        await net.answers("n1", "a", "b")
        assembled.clear()
        await net.running(first, ports["a"], Health.UNHEALTHY)
        for node_id in net.addresses:
            await net.answers(node_id, "b")
        await net.running(first, ports["c"])
        for node_id in net.addresses:
            await net.answers(node_id, "b", "c")
        assert set(assembled) == {"n2"}, "only n2 needs relays"

        async def is_saved():
            text = net.haproxy("n1").config_path.read_text()
            return {name for name, port in ports.items() if f"{net.container_address}:{port} " in text} == {"b", "c"}

        await wait_until_async(is_saved, 60, "the file for the next reload has the new servers")


async def test_no_request_fails_while_a_domain_moves_to_another_app(tmp_path: Path) -> None:
    async with run_proxies(tmp_path) as net, trio.open_nursery() as nursery:
        (old,) = await net.deploy(replace(make_web_spec(), replicas=1))
        (new,) = await net.deploy(replace(make_web_spec(), name="front", replicas=1, routes=[]))
        await net.running(new, await net.container("new"))
        await net.running(old, await net.container("old"))
        await net.answers("n1", "old")
        load = Load(f"http://{net.addresses['n1']}:{net.ports.http_port}/")
        nursery.start_soon(load.run)
        await load.wait_served_by("old")
        front = replace(make_web_spec(), name="front", replicas=1)
        await net.cluster.do(Batch([DeleteApp("web"), CreateDeployment("front", Change(spec=front), execute=True)]))
        await load.wait_served_by("new")
        load.end()
    assert load.problems == []


async def test_a_relay_can_be_closed_while_a_connection_arrives(tmp_path: Path) -> None:
    class NoReplicas:
        def dial_tcp(self, backend):
            raise DialFailed("the replica is gone")

    relays, backend = Relays(tmp_path, NoReplicas(), user=None), Backend("web.1", "n1", 80, "127.0.0.1", 80)
    async with trio.open_nursery() as nursery:
        # The accepting task wakes in the same batch as this one, and trio runs a batch in either order.
        for _ in range(40):
            await relays.update([backend], nursery)
            await trio.testing.wait_all_tasks_blocked()
            with socket.socket(socket.AF_UNIX) as client:
                client.connect(str(relays.path(backend)))
                await trio.lowlevel.checkpoint()
                await relays.update([], nursery)
            assert not relays.path(backend).exists()


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_proxy_whose_folder_was_emptied_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restarts: bool
) -> None:
    monkeypatch.setattr(driver, "WATCH_S", 0.2)
    async with run_proxies(tmp_path) as net:
        (task,) = await net.deploy(replace(make_web_spec(), replicas=1))
        await net.running(task, await net.container("a"))
        for node_id in net.addresses:
            await net.answers(node_id, "a")
        lost = psutil.Process((await net.reloads("n1"))[0])
        bystander, folder = (await net.reloads("n2"))[0], net.haproxy("n1").config_path.parent
        try:
            if restarts:
                net.stop("n1")
                await trio.testing.wait_all_tasks_blocked(0.1)
            for path in list(folder.iterdir()):
                remove_tree(path)
            if restarts:
                net.run("n1")
            await wait_until_async(net.haproxy("n1").processes, 15, "a new HAProxy")
            await net.running(task, await net.container("b"))
            await net.answers("n1", "b")
            assert not lost.is_running() or lost.status() == psutil.STATUS_ZOMBIE
            assert (folder / "relays" / "durable").is_socket()
            assert (net.conditions["n1"].all(), (await net.reloads("n2"))[0]) == ((), bystander)
        finally:
            with suppress(psutil.NoSuchProcess):
                lost.terminate()
