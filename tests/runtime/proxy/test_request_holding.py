"""Tests that the real HAProxy holds requests while their app is temporarily unavailable."""

import re
import socket
import struct
from contextlib import asynccontextmanager, suppress
from functools import partial

import pytest
import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import StreamEnded
from msgspec.structs import replace

from consensus.commands import CreateDeployment, RemoveTasks, ScaleApp
from consensus.model.app_spec import AppSpec
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change
from consensus.model.forward_auth import ForwardAuth
from consensus.model.http_route import NO_TIMEOUT
from consensus.model.route_login import RouteLogin
from consensus.model.task import Health
from runtime.proxy import config_assembly, drain, driver, request_holding
from runtime.proxy.config import NodeEnvironment
from runtime.proxy.durable_response_gate import DurableResponseGate
from runtime.proxy.route_targets import HoldReason
from runtime.proxy.worker_queries import list_streams
from tests.runtime.proxy.test_connections import (
    UPGRADE,
    add_app,
    hold_open_until_cancelled,
    is_echo_working,
    start_request,
    start_web,
    wait_for_condition,
)
from tests.runtime.proxy.test_driver import SHOP, make_web_spec, run_proxies

pytestmark = pytest.mark.haproxy


async def read_message(stream):
    """Return a request or a response with its body; None if the connection ends first."""
    message = bytearray()
    async for data in stream:
        message += data
        head, end, body = message.partition(b"\r\n\r\n")
        if end and len(body) >= sum(map(int, re.findall(rb"(?i)content-length: (\d+)", head))):
            return message.decode()
    return None


async def read_status(stream):
    return int((await read_message(stream)).split()[1])


class Site:
    """An app with one replica, which records its requests."""

    def __init__(self, net, name="web", node_id="n1"):
        self.net, self.name, self.node_id = net, name, node_id
        self.domain = SHOP if name == "web" else f"{name}.example.com"
        self.received = []

    async def deploy(self, port=None, **route):
        (self.task,) = await self.net.deploy(
            replace(make_web_spec(domain=self.domain, **route), name=self.name, replicas=1)
        )
        await self.start(port)
        await self.wait_for_proxy(HoldReason.NONE, [self.task])
        return self

    async def start(self, port=None):
        listeners = await self.net.nursery.start(
            partial(trio.serve_tcp, self._serve, 0, host=self.net.container_address)
        )
        await self.net.running(self.task, port or listeners[0].socket.getsockname()[1])

    async def interrupt(self):
        self.task = await replace_task(self.net, self.task)
        await self.wait_for_proxy(HoldReason.FOR_REPLICA, [])

    async def wait_for_proxy(self, hold, replicas):
        async def is_applied():
            config = self.net.drivers[self.node_id].config
            names = [each.name for each in config.targets if each.app == self.name] if config else []
            found = [
                (config.servers[name][request_holding.SERVER].weight, config.list_replicas(name)) for name in names
            ]
            return found == [(hold, replicas)]

        await wait_for_condition(is_applied)

    async def request(self, path="/", headers="", body="", stream=None):
        if stream is None:
            stream = await trio.open_tcp_stream(self.net.addresses[self.node_id], self.net.ports.http_port)
            self.net.nursery.start_soon(hold_open_until_cancelled, stream)
        first = f"POST {path} HTTP/1.1\r\ncontent-length: {len(body)}" if body else f"GET {path} HTTP/1.1"
        self.net.nursery.start_soon(stream.send_all, f"{first}\r\nhost: {self.domain}\r\n{headers}\r\n{body}".encode())
        return stream

    async def wait_for_open(self, count):
        async def are_open():
            haproxy = self.net.haproxy(self.node_id)
            streams = await list_streams(haproxy, (await haproxy.processes()).workers[0])
            return sum(f":{self.name}:" in each for each in streams.values()) == count

        await wait_for_condition(are_open)

    async def _serve(self, stream):
        with suppress(trio.BrokenResourceError):
            async with stream:
                while request := await read_message(stream):
                    self.received.append(request)
                    if "upgrade" in request:
                        await stream.send_all(f"HTTP/1.1 101 Switching\r\n{UPGRADE}\r\n".encode())
                        async for data in stream:
                            await stream.send_all(data)
                    else:
                        await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")


async def replace_task(net, task_id):
    await net.cluster.replace(task_id, retire=True)
    return next(each.id for each in net.cluster.fsm.state.list_app_tasks(net.cluster.task(task_id).app) if each.wanted)


@pytest.fixture
def open_net(tmp_path, monkeypatch):
    @asynccontextmanager
    async def open_(limit_s=50):
        """The default limit is below the default hold, so a request that waits in vain fails the test."""
        async with run_proxies(tmp_path) as net:
            try:
                with trio.fail_after(limit_s):
                    yield net
            finally:
                print(net.haproxy("n1").config_path.with_name("errors").read_text(), (tmp_path / "n1.log").read_text())

    monkeypatch.setattr(driver, "RELOAD_PAUSE_S", 0.0)
    return open_


@pytest.mark.parametrize(("node_id", "reloads"), [("n1", 0), ("n1", 2), ("n2", 1)])
@pytest.mark.guarantee
async def test_held_requests_reach_the_next_replica_once_and_unchanged(open_net, node_id, reloads):
    async with open_net() as net:
        site = await Site(net, node_id=node_id).deploy(path="/a", strip_path=True, sticky=True, max_body="5M")
        body = "".join(map(str, range(200_000)))
        assert await read_status(await site.request("/a/a/b", body=body)) == 200
        await site.interrupt()
        upload, tunnel = await site.request("/a/a/b", body=body), await site.request("/a", UPGRADE)
        await site.wait_for_open(2)
        for number in range(reloads):
            await add_app(net, number)
            await site.wait_for_open(2)
        await site.start()
        assert re.findall(r"set-cookie: \w+=([^;]+)", await read_message(upload)) == [site.task]
        assert await read_status(tunnel) == 101
        assert await is_echo_working(tunnel)
        assert [each == site.received[0] for each in site.received if each.startswith("POST /a/b ")] == [True, True]
        assert await net.drivers[node_id].find_replicas_with_requests([site.task]) == []
        assert (await net.drivers[node_id].figures.read()).apps["default", "web"].answers[1] == 2


async def test_a_connection_to_an_old_worker_reaches_the_next_replica(open_net):
    async with open_net() as net:
        site = await Site(net).deploy(sticky=True)
        kept = await site.request(headers=f"cookie: HIVEMIND_REPLICA={request_holding.SERVER}\r\n")
        assert site.task in await read_message(kept)
        await add_app(net, 0)
        await site.interrupt()
        await site.start()
        assert site.task in await read_message(await site.request(stream=kept))


async def test_a_held_request_does_not_pass_a_login_that_was_added_meanwhile(open_net):
    async with open_net() as net:
        site = await Site(net).deploy()
        await site.interrupt()
        held = await site.request()
        await site.wait_for_open(1)
        guarded = replace(make_web_spec(login=RouteLogin(forward=ForwardAuth(url="http://sso/check"))), replicas=1)
        await net.cluster.do(CreateDeployment("web", Change(spec=guarded), execute=True))
        await site.start()
        assert (await read_status(held), site.received) == (503, [])


async def test_a_held_write_is_confirmed_once_after_a_reload(open_net):
    async def confirm(namespace, began_s):
        confirmed.append(namespace)

    async with open_net() as net:
        confirmed, net.gate = [], DurableResponseGate(confirm).serve
        site = await Site(net).deploy(durable_responses=True)
        await site.interrupt()
        held = await site.request(body="x")
        await site.wait_for_open(1)
        await add_app(net, 0)
        await site.wait_for_open(1)
        await site.start()
        assert (await read_status(held), confirmed) == (200, ["default"])


async def test_a_held_request_reaches_an_http2_replica_after_a_reload(open_net):
    async def serve(stream):
        server = H2Connection(H2Configuration(client_side=False))
        server.initiate_connection()
        with suppress(trio.BrokenResourceError):
            async with stream:
                async for data in stream:
                    for event in server.receive_data(data):
                        if isinstance(event, StreamEnded):
                            server.send_headers(event.stream_id, [(":status", "204")], end_stream=True)
                    await stream.send_all(server.data_to_send())

    async with open_net() as net:
        site = await Site(net).deploy(scheme="h2c")
        await site.interrupt()
        held = await site.request(body="x")
        await site.wait_for_open(1)
        await add_app(net, 0)
        await site.wait_for_open(1)
        listeners = await net.nursery.start(partial(trio.serve_tcp, serve, 0, host=net.container_address))
        await site.start(listeners[0].socket.getsockname()[1])
        assert await read_status(held) == 204


async def test_a_request_whose_backend_connection_failed_is_held_too(open_net):
    async with open_net() as net:
        with socket.socket() as closed:
            closed.bind((net.container_address, 0))
            site = await Site(net).deploy(closed.getsockname()[1])
            post = await site.request(body="x" * 200_000)
            await site.wait_for_open(1)
            await site.interrupt()
            # It is now in the backend twice.
            await site.wait_for_open(2)
        await site.start()
        assert (await read_status(post), len(site.received)) == (200, 1)


@pytest.mark.parametrize("body", ["", "x"], ids=["read", "write"])
async def test_a_durable_route_loses_no_request_on_an_idle_connection_to_a_lost_replica(open_net, monkeypatch, body):
    """The lost replica gets nothing. The node resets the connections to it once it has noticed the loss."""

    async def confirm(namespace, began_s):
        pass

    async def serve(stream):
        async with stream:
            await read_message(stream)
            await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            with suppress(trio.BrokenResourceError):
                await read_message(stream)
            await is_noticed.wait()
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    # As with an overlay. Routes through relays repeat reads in any case.
    monkeypatch.setattr(
        config_assembly, "NodeEnvironment", lambda **fields: NodeEnvironment(**fields | {"relayed": False})
    )
    async with open_net() as net:
        is_noticed, net.gate = trio.Event(), DurableResponseGate(confirm).serve
        (listener,) = await trio.open_tcp_listeners(0, host=net.container_address)
        site = await Site(net).deploy(listener.socket.getsockname()[1], durable_responses=True)
        client = await site.request(body=body)
        async with listener:
            net.nursery.start_soon(serve, await listener.accept())
        assert await read_status(client) == 200
        await site.request(body=body, stream=client)
        await site.wait_for_open(1)
        await site.interrupt()
        is_noticed.set()
        await site.wait_for_open(2)
        await site.start()
        assert (await read_status(client), len(site.received)) == (200, 1)


@pytest.mark.parametrize("end", ["stopped", "broken"])
async def test_probes_and_visitors_of_an_app_that_is_down_do_not_wait(open_net, end):
    async with open_net() as net:
        site = await Site(net).deploy()
        await site.interrupt()
        held = await site.request()
        assert await read_status(await site.request(headers=f"user-agent: {request_holding.PROBE_AGENT}\r\n")) == 503
        await site.wait_for_open(1)
        await (net.cluster.do(ScaleApp("web", 0)) if end == "stopped" else net.running(site.task, 1, Health.UNHEALTHY))
        for stream in (held, await site.request()):
            assert "This site is unavailable" in await read_message(stream)


async def test_holding_is_bounded_without_the_daemon_and_happens_once_per_interruption(open_net):
    async with open_net() as net:
        site = await Site(net).deploy(hold_timeout="2s")
        reloads = await net.reloads("n1")
        for is_daemon_down in (False, True):
            await site.interrupt()
            if is_daemon_down:
                net.stop("n1")
            first = await site.request()
            await site.wait_for_open(1)
            assert "This site is unavailable" in await read_message(first)
            assert await read_status(await site.request()) == 503
            if not is_daemon_down:
                await site.start()
                await site.wait_for_proxy(HoldReason.NONE, [site.task])

        async def is_logged():
            return (net.folder / "n1.log").read_text().count("total_ms") == 4

        await wait_for_condition(is_logged)
        waits_ms = map(int, re.findall(r'"total_ms":(\d+)', (net.folder / "n1.log").read_text()))
        assert [each >= 2000 for each in waits_ms] == [True, False, True, False]
        assert await net.reloads("n1") == reloads


async def test_a_dependency_that_never_returns_does_not_lock_out_clients_with_short_timeouts(open_net):
    async with open_net() as net:
        (database,) = await net.deploy(AppSpec(name="db", image="i"))
        await net.running(database, 1)
        routes = make_web_spec(hold_timeout="1s", timeout=NO_TIMEOUT).routes
        task, _ = await start_web(net, depends_on=[Dependency(app="db")], routes=routes)
        site, status = Site(net), None
        await replace_task(net, database)
        await site.wait_for_proxy(HoldReason.FOR_DEPENDENCY, [task])
        while status is None:
            async with await site.request() as stream:
                with trio.move_on_after(0.3):
                    status = await read_status(stream)
        assert status == 200


@pytest.mark.parametrize("limit", [60, pytest.param(request_holding.MAX_PER_ROUTE, marks=pytest.mark.soak)])
async def test_a_flood_of_held_requests_leaves_other_sites_alone(open_net, monkeypatch, limit):
    """Unbounded, the flood would take all connections of the proxy."""
    monkeypatch.setattr(request_holding, "MAX_PER_ROUTE", limit)
    monkeypatch.setattr("runtime.proxy.config_assembly.max_connections", lambda: 8 * limit)
    statuses = []

    async def visit():
        async with await flooded.request() as stream:
            statuses.append(await read_status(stream))

    async with open_net() as net:
        flooded, restarting, serving = [await Site(net, name).deploy() for name in ("web", "blog", "wiki")]
        await flooded.interrupt()
        await restarting.interrupt()
        async with trio.open_nursery() as flood:
            for _ in range(9 * limit // 60):
                for _ in range(60):
                    flood.start_soon(visit)
                async with await serving.request() as stream:
                    assert await read_status(stream) == 200

            async def is_rest_refused():
                return len(statuses) >= 7.9 * limit

            await wait_for_condition(is_rest_refused)
            held = await restarting.request()
            await restarting.wait_for_open(1)
            await restarting.start()
            assert await read_status(held) == 200
            await flooded.start()
        # Threads may admit their last requests at the same time.
        assert statuses.count(200) == pytest.approx(limit, rel=0.1)
        assert set(statuses) == {200, 503}


async def test_a_database_stops_after_the_open_requests_and_new_ones_wait_for_it(open_net):
    async with open_net() as net:
        (database,) = await net.deploy(AppSpec(name="db", image="i", stop_grace_period="1h"))
        await net.running(database, 1)
        task, container = await start_web(net, depends_on=[Dependency(app="db")])
        site, open_request = Site(net), await start_request(net, "/held", node_id="n2")
        await net.cluster.do(RemoveTasks([database]))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(net.drains["n1"].wait, database)
            await site.wait_for_proxy(HoldReason.FOR_DEPENDENCY, [task])
            held = await site.request()
            await trio.sleep(3 * drain._POLL_S)
            assert nursery.child_tasks
            container.release.set()
            assert await open_request.receive_some() == b"a"
        assert await read_status(await site.request(headers=f"user-agent: {request_holding.PROBE_AGENT}\r\n")) == 200

        # The app's health check fails without the database, and passes a moment after its return.
        port = net.cluster.task(task).status.port_map[80]
        await net.running(task, port, Health.UNHEALTHY)
        await net.running(await replace_task(net, database), 1)
        await site.wait_for_proxy(HoldReason.FOR_RECOVERY, [])
        await site.wait_for_open(1)
        await net.running(task, port)
        assert await read_status(held) == 200


@pytest.mark.soak
async def test_a_hold_may_exceed_the_timeouts_of_the_client_and_the_route(open_net):
    async with open_net(200) as net:
        site = await Site(net).deploy(hold_timeout="3m", timeout="5s")
        await site.interrupt()
        held = [await site.request(body="x" * size) for size in (0, 10, 500_000)]
        await site.wait_for_open(3)
        await add_app(net, 0)
        held += [await site.request(body="x" * size) for size in (0, 10, 500_000)]
        await trio.sleep(70)
        await site.start()
        assert [await read_status(each) for each in held] == [200] * 6
