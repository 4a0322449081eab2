"""Tests port groups, which route like single ports at a cost independent of their size."""

import errno
import socket
from unittest.mock import patch

import pytest
import trio
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import AppSpec, Port
from consensus.model.published_port import PublishedPort, group_into_ranges
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.network import port_layout
from runtime.network.fd_budget import FileDescriptorBudget
from runtime.network.frontends import PortGroup, port_number
from runtime.network.port_group_sockets import open_bound_socket
from runtime.network.route_table import RouteTable
from runtime.network.routes import Route, compute_service_routes, offset_backend_port
from tests.consensus.making import Feed, spec
from tests.runtime.network.test_mesh import Net
from tests.runtime.network.test_routes import serve

FIRST = 21_000


def port_range(count: int, *, first: int = FIRST, shift: int = 0, protocol: str = "udp") -> list[Port]:
    return [Port(number + shift, number, protocol) for number in range(first, first + count)]


def routes_by_port(feed: Feed) -> dict:
    """The routes of the service `turn`, with each group taken apart."""
    routes = {}
    for frontend, route in compute_service_routes(feed.state, feed.state.services["turn"]).items():
        if not isinstance(frontend, PortGroup):
            routes[frontend] = route
            continue
        for number in frontend.numbers:
            offset = number - port_number(frontend.first)
            backends = tuple(offset_backend_port(feed.state, backend, offset) for backend in route.backends)
            routes[frontend.port(number)] = Route(route.service, route.policy, backends, route.weights)
    return routes


_PORTS = st.dictionaries(st.integers(100, 115), st.sampled_from([0, 0, 0, 500]), min_size=1).map(
    lambda shifts: [Port(number + shift, number, "udp") for number, shift in shifts.items()]
)


@pytest.mark.slow
@given(_PORTS, _PORTS)
@settings(deadline=None, max_examples=60)
def test_port_groups_route_like_their_single_ports(old: list[Port], new: list[Port]) -> None:
    """Also while replicas of two revisions with other ports serve."""
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("turn", 2, ports=old)))
    serve(feed, "turn")
    start_update(feed, spec("turn", 2, ports=new, env={"A": "b"}))
    singles = routes_by_port(feed)
    with patch.object(port_layout, "MIN_GROUP_PORTS", 2):
        assert routes_by_port(feed) == singles


def start_update(feed: Feed, new: AppSpec) -> None:
    """Makes `new` the app's spec with one serving replica, while the old ones still serve."""
    state = feed.state
    app, task = state.apps[new.name], feed.tasks(new.name)[0]
    feed.fsm.state = replace(
        state,
        apps=state.apps.set(new.name, replace(app, spec=new, revision=999)),
        specs=state.specs.set((new.name, 999), new),
        tasks=state.tasks.set(task.id, replace(task, revision=999)),
    )


def test_a_range_is_two_frontends_and_replica_reports_do_not_rebuild_it() -> None:
    feed, table = Feed(), RouteTable("n1")
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("turn", 3, ports=port_range(10_001))))
    assert len(table.update(feed.state, {"turn"})) == 2
    serve(feed, "turn")
    with patch("runtime.network.routes.compute_port_layout", side_effect=AssertionError("laid out again")):
        assert len(table.update(feed.state, {"turn"})) == 2
    assert [len(route.backends) for route in table.routes.values()] == [3, 3]


@given(st.sets(st.integers(1, 40)))
def test_ranges_cover_exactly_their_ports_and_are_never_adjacent(numbers: set[int]) -> None:
    ranges = group_into_ranges(numbers)
    assert [n for first, last in ranges for n in range(first, last + 1)] == sorted(numbers)
    assert all(last + 1 not in numbers for _, last in ranges)


def test_groups_leave_file_descriptors_for_single_ports_and_the_daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda _: (1024, 1024))
    files = FileDescriptorBudget()
    files.acquire(512, for_group=True)
    with pytest.raises(OSError, match="limit of 1024 open files") as raised:
        files.acquire(1, for_group=True)
    assert raised.value.errno == errno.EMFILE
    files.acquire(128)
    with pytest.raises(OSError, match="limit of 1024 open files"):
        files.acquire(1)


async def wait_for_condition(condition) -> None:
    with trio.fail_after(20):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.01)


async def test_grouped_ports_forward_to_their_container_ports_on_another_node(nursery: trio.Nursery) -> None:
    """One port is held by another program at first, and is opened when that has ended."""
    net = Net(nursery)
    await net.start()
    mesh, held = net.meshes["n2"], PublishedPort(FIRST + 7, "tcp")
    with open_bound_socket(net.addresses["n2"], held.host_port, "tcp"):
        (task_id,) = await net.cluster.deploy(
            AppSpec(name="turn", image="i", ports=port_range(64, shift=-20_000, protocol="tcp")), "n1"
        )
        await wait_for_condition(lambda: mesh.taken == {held})
        assert mesh.taken_for_good == {held}
    port_map = {1000 + offset: await net.container(f"c{offset}") for offset in (0, 7, 63)}
    status = TaskStatus(
        state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=net.container_address, port_map=port_map
    )
    await net.cluster.do(c.ReportTasks(node_id="n1", reports=[c.TaskReport(task_id, status)]))
    await wait_for_condition(lambda: not mesh.taken)
    assert [await net.name_at("n2", FIRST + offset) for offset in (0, 7, 63)] == [b"c0", b"c7", b"c63"]
    await net.cluster.do(c.DeleteApp("turn"))
    await wait_for_condition(lambda: not mesh.list_own_port_numbers()["tcp"])
    with socket.socket() as client:
        assert client.connect_ex((net.addresses["n2"], FIRST)) == errno.ECONNREFUSED


@pytest.mark.parametrize("count", [1, 64])
async def test_a_udp_flow_is_redirected_when_its_replica_changes_port(nursery: trio.Nursery, count: int) -> None:
    net = Net(nursery)
    await net.start()
    (task_id,) = await net.cluster.deploy(AppSpec(name="turn", image="i", ports=port_range(count)), "n1")
    await wait_for_condition(lambda: len(net.meshes["n2"].list_own_port_numbers()["udp"]) == count)
    with trio.socket.socket(type=socket.SOCK_DGRAM) as client:
        for _ in range(2):
            with trio.socket.from_stdlib_socket(open_bound_socket(net.container_address, 0, "udp")) as server:
                status = TaskStatus(
                    state=TaskState.RUNNING,
                    health=Health.HEALTHY,
                    ip_address=net.container_address,
                    port_map={FIRST: server.getsockname()[1]},
                )
                await net.cluster.do(c.ReportTasks(node_id="n1", reports=[c.TaskReport(task_id, status)]))
                await trio.testing.wait_all_tasks_blocked()
                await client.sendto(b"?", (net.addresses["n2"], FIRST))
                with trio.fail_after(20):
                    _, sender = await server.recvfrom(9)
                    await server.sendto(b"!", sender)
                    assert await client.recvfrom(9) == (b"!", (net.addresses["n2"], FIRST))
