"""Tests connection draining while routes change and replicas stop, with the real HAProxy on two nodes."""

from contextlib import suppress
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from consensus.commands import RemoveTasks
from consensus.model.app_spec import AppSpec, Port
from consensus.model.http_route import HttpRoute
from runtime.proxy import config, drain, driver, old_workers
from runtime.proxy.old_workers import find_outdated_targets
from tests.runtime.proxy.test_config import compiled, target
from tests.runtime.proxy.test_driver import SHOP, make_web_spec, run_proxies

UPGRADE = "connection: upgrade\r\nupgrade: echo\r\n"


class Container:
    """Echoes after an upgrade, and completes its answer to `/held` when `release` is set."""

    def __init__(self):
        self.release = trio.Event()

    async def serve(self, stream):
        with suppress(trio.BrokenResourceError):
            async with stream:
                async for head in stream:
                    if b"upgrade" in head:
                        await stream.send_all(f"HTTP/1.1 101 Switching\r\n{UPGRADE}\r\n".encode())
                        async for data in stream:
                            await stream.send_all(data)
                        return
                    await stream.send_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n")
                    if b"/held" in head:
                        await self.release.wait()
                    await stream.send_all(b"a")


async def start_web(net, **fields):
    container = Container()
    listeners = await net.nursery.start(partial(trio.serve_tcp, container.serve, 0, host=net.container_address))
    (task,) = await net.deploy(replace(make_web_spec(), replicas=1, **fields))
    await net.running(task, listeners[0].socket.getsockname()[1])
    for node_id in net.addresses:
        await net.answers(node_id, "a")
    return task, container


async def start_request(net, path, headers="", *, node_id="n1"):
    """Return the connection once the response has begun."""
    stream = await trio.open_tcp_stream(net.addresses[node_id], net.ports.http_port)
    net.nursery.start_soon(hold_open_until_cancelled, stream)
    await stream.send_all(f"GET {path} HTTP/1.1\r\nhost: {SHOP}\r\n{headers}\r\n".encode())
    assert (await stream.receive_some()).split()[1] == (b"101" if headers else b"200")
    return stream


async def hold_open_until_cancelled(stream):
    async with stream:
        await trio.sleep_forever()


async def is_echo_working(stream):
    with suppress(trio.BrokenResourceError), trio.fail_after(60):
        await stream.send_all(b"x")
        return await stream.receive_some() == b"x"
    return False


async def wait_for_condition(condition):
    with trio.fail_after(60):
        while not await condition():  # noqa: ASYNC110
            await trio.sleep(0.02)


async def add_app(net, number, **route):
    """Give another app a route, and return when n1 has reloaded."""
    before = await net.reloads("n1")
    routes = [HttpRoute(**{"domain": f"app{number}.example.com", "tls": "off", **route})]
    await net.cluster.deploy(AppSpec(name=f"app{number}", image="i", ports=[Port(80)], routes=routes), "n1")

    async def has_reloaded():
        answer = await net.get("n1", routes[0].path, routes[0].domain)
        return await net.reloads("n1") != before and answer is not None and answer.status_code in (403, 503)

    await wait_for_condition(has_reloaded)


async def count_workers(net):
    return len((await net.haproxy("n1").processes()).workers)


@pytest.fixture
def short_reload_intervals(monkeypatch):
    monkeypatch.setattr(driver, "RELOAD_PAUSE_S", 0.0)
    monkeypatch.setattr(old_workers, "POLL_S", 0.1)
    monkeypatch.setattr(old_workers, "OLD_GUARDS_S", 0)


@pytest.mark.haproxy
@pytest.mark.parametrize("changes", [3, pytest.param(70, marks=pytest.mark.soak)])
async def test_a_websocket_survives_changes_to_other_apps_but_not_a_new_access_rule(
    tmp_path, short_reload_intervals, changes
):
    async with run_proxies(tmp_path) as net:
        await start_web(net)
        socket = await start_request(net, "/admin/socket", UPGRADE)
        for number in range(changes):
            await add_app(net, number, allow_from=("192.0.2.1",))
            assert await is_echo_working(socket)
        assert "hard-stop-after" not in net.haproxy("n1").config_path.read_text()
        await add_app(net, changes, domain=SHOP, path="/admin", allow_from=("192.0.2.1",))
        with trio.fail_after(60):
            assert await socket.receive_some() == b""


@pytest.mark.haproxy
async def test_the_old_worker_with_the_fewest_connections_is_stopped_first(
    tmp_path, short_reload_intervals, monkeypatch
):
    monkeypatch.setattr(old_workers, "MAX_OLD_WORKERS", 2)
    async with run_proxies(tmp_path) as net:
        await start_web(net)
        sockets = []
        for number, count in enumerate((2, 0, 1, 3)):
            # An idle connection keeps a worker, too.
            await start_request(net, "/")
            sockets.append([await start_request(net, "/", UPGRADE) for _ in range(count)])
            await add_app(net, number)

        async def has_ended():
            return await count_workers(net) == 3

        await wait_for_condition(has_ended)
        assert [[await is_echo_working(each) for each in own] for own in sockets] == [
            [True] * 2,
            [],
            [False],
            [True] * 3,
        ]


@pytest.mark.haproxy
async def test_an_old_worker_takes_no_requests_under_outdated_access_rules(
    tmp_path, short_reload_intervals, monkeypatch
):
    monkeypatch.setattr(config, "OLD_GUARDS_S", -1)
    async with run_proxies(tmp_path) as net:
        _, container = await start_web(net)
        held = await start_request(net, "/held")
        await add_app(net, 0)
        old = (await net.haproxy("n1").processes()).workers[-1]

        async def is_stopping():
            return "Stopping: 1" in await net.haproxy("n1").ask(f"@!{old} show info")

        await wait_for_condition(is_stopping)
        container.release.set()
        assert await held.receive_some() == b"a"
        await held.send_all(f"GET / HTTP/1.1\r\nhost: {SHOP}\r\n\r\n".encode())
        assert (await held.receive_some()).split()[1] == b"421"


@pytest.mark.parametrize(
    ("others", "is_outdated"),
    [
        ([{"domain": "blog.example.org", "allow_from": ("10.0.0.1",)}], False),
        ([{"domain": "a.example.com", "path": "/blog", "allow_from": ("10.0.0.1",)}], False),
        ([{"domain": "a.example.com", "path": "/chat/open"}], False),
        ([{"domain": "a.example.com", "path": "/CHAT/staff", "allow_from": ("10.0.0.1",)}], True),
    ],
)
@pytest.mark.parametrize("domain", ["a.example.com", "*.example.com"])
def test_only_access_rule_changes_on_its_own_paths_make_a_route_stale(domain, others, is_outdated):
    chat = target(domain=domain, path="/chat")
    before, after = compiled(chat).guards, compiled(chat, *(target("other", **each) for each in others)).guards
    assert find_outdated_targets(before, after) == ({chat.name} if is_outdated else set())
    assert chat.name not in find_outdated_targets(after, before)
    assert find_outdated_targets(before, compiled().guards) == {chat.name}


@pytest.mark.haproxy
async def test_draining_waits_for_requests_on_all_nodes_and_workers(tmp_path, short_reload_intervals):
    async with run_proxies(tmp_path) as net:
        task, container = await start_web(net, stop_grace_period="1h")
        for node_id in net.addresses:
            await start_request(net, "/", node_id=node_id)
            await start_request(net, "/", UPGRADE, node_id=node_id)
        with trio.fail_after(60):
            await net.drains["n1"].wait(task)

        held = {node_id: await start_request(net, "/held", node_id=node_id) for node_id in net.addresses}
        await add_app(net, 0)
        await net.cluster.do(RemoveTasks([task]))
        assert [await each.find_replicas_with_requests([task, "other"]) for each in net.drivers.values()] == [
            [task],
            [task],
        ]
        await held.pop("n1").aclose()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(net.drains["n1"].wait, task)
            await trio.sleep(3 * drain._POLL_S)
            assert nursery.child_tasks
            container.release.set()
            assert await held["n2"].receive_some() == b"a"
            nursery.cancel_scope.deadline = trio.current_time() + 60
        assert not nursery.cancel_scope.cancelled_caught
