"""Tests where published ports are reachable: `host` mode only on replicas' nodes, and over IPv6 by default."""

import errno
import socket
from ipaddress import ip_address
from itertools import product

import httpx2
import pytest
from msgspec.structs import replace
from trio.testing import wait_all_tasks_blocked

from consensus import commands as c
from consensus.model.app_spec import AppSpec, Port
from consensus.model.deployment import Change
from consensus.model.floating_address import FloatingAddress
from consensus.model.published_port import PublishedPort
from consensus.model.service import GivenEndpoint, ServicePort, Strategy
from runtime import ssrf_protection
from runtime.network.floating_listeners import list_unbound_addresses
from runtime.network.frontends import VirtualAddressPort, first_port
from runtime.network.host_ports import list_listening_ports
from runtime.network.nft.load_balancing import kernel_can_balance
from runtime.network.port_group_sockets import open_bound_socket
from runtime.network.route_table import RouteTable
from tests.consensus.making import running, spec
from tests.runtime.network.nft.overlay_state import overlay_cluster
from tests.runtime.network.nft.test_compiler import OVERLAY
from tests.runtime.network.test_mesh import Net, two_nodes
from tests.runtime.network.test_port_groups import wait_for_condition
from tests.support.addresses import free_port


@pytest.mark.parametrize("count", [1, 40])
def test_with_any_policy_a_host_mode_port_routes_only_to_local_replicas(count: int) -> None:
    feed = overlay_cluster()
    ports = [Port(80, 8000), *(Port(100 + i, 9000 + i, mode="host") for i in range(count))]
    feed.accepted(c.DeployApp(spec("web", 3, ports=ports)))
    for i, (task, node_id) in enumerate(zip(feed.tasks("web"), ("n1", "n1", "n2"), strict=True)):
        feed.accepted(c.PlaceTasks([c.Placement(task.id, node_id)]))
        feed.report(replace(running(), ip_address=f"10.244.0.{i + 2}"), task.id)
    own = {"ports": [ServicePort(81, 80, 9900, mode="host")], "endpoints": [GivenEndpoint("192.0.2.1")]}
    for strategy, affinity in product(Strategy, ("none", "client-ip")):
        feed.accepted(c.UpdateService(name="web", load_balancing_strategy=strategy, session_affinity=affinity, **own))
        for node_id, local in (("n1", 2), ("n2", 1), ("n3", 0)):
            table = RouteTable(node_id)
            table.update(feed.state, ["web"])
            routes = {first_port(frontend): route for frontend, route in table.routes.items()}
            for number in (9000, 9900):
                route = routes.pop(PublishedPort(number, "tcp"))
                assert [backend.node_id for backend in route.backends] == [node_id] * local
                assert kernel_can_balance(route, OVERLAY)
                assert affinity == "none" or route.policy.strategy == Strategy.IP_HASH
            assert any(isinstance(frontend, VirtualAddressPort) for frontend in routes)
            assert all({"n1", "n2"} <= {each.node_id for each in route.backends} for route in routes.values())


def _is_refused(address: str, port: int) -> bool:
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as client:
        return client.connect_ex((address, port)) == errno.ECONNREFUSED


async def _deploy(net: Net, ports: list[Port]) -> str:
    (task_id,) = await net.cluster.deploy(AppSpec(name="web", image="i", ports=ports), "n1")
    await net.running(task_id, await net.container("web"))
    return task_id


@pytest.mark.parametrize(("first", "count"), [(21_200, 1), (21_210, 40)])
async def test_a_node_without_a_replica_refuses_a_host_mode_port(first: int, count: int) -> None:
    async with two_nodes() as net:
        usual = free_port(net.addresses["n1"])
        task_id = await _deploy(net, [Port(80, usual), *(Port(80 + i, first + i, mode="host") for i in range(count))])
        await wait_for_condition(lambda: net.meshes["n1"].has_opened(first) and net.meshes["n2"].has_opened(usual))
        assert await net.name_at("n1", first) == await net.name_at("n2", usual) == b"web"
        assert _is_refused(net.addresses["n2"], first)
        await net.cluster.do(c.RemoveTasks([task_id]))
        await wait_for_condition(lambda: not net.meshes["n1"].has_opened(first))
        assert _is_refused(net.addresses["n1"], first)


@pytest.mark.parametrize(("first", "count"), [(21_300, 1), (21_310, 40)])
@pytest.mark.parametrize("address", [None, "0.0.0.0", "127.0.0.1"])
async def test_ipv4_works_while_another_program_holds_the_ipv6_port(nursery, first: int, count: int, address) -> None:
    """Once that program has ended, the port answers over IPv6, too, unless it is published at an address of IPv4."""
    net = Net(nursery)
    net.addresses = {"n1": "::"}
    await net.start()
    mesh, probe = net.meshes["n1"], free_port("0.0.0.0")
    ports = [Port(80 + i, first + i, host_address=address) for i in range(count)]

    def is_open(port: PublishedPort) -> bool:
        return port in mesh.open_ports or mesh._groups.sockets.is_open(port)

    with open_bound_socket("::1", first, "tcp"):
        await _deploy(net, [*ports, Port(80, probe)])
        await wait_for_condition(lambda: is_open(ports[0].published) and is_open(PublishedPort(probe, "tcp", "::")))
        net.addresses["n1"] = "127.0.0.1"
        assert await net.name_at("n1", first) == b"web"
        assert not mesh.taken_for_good
        assert mesh.taken == ({PublishedPort(first, "tcp", "::")} if address is None else set())
    second = PublishedPort(first, "tcp", "::")
    if address is None:
        await wait_for_condition(lambda: is_open(second))
        net.addresses["n1"] = "::1"
        assert await net.name_at("n1", first) == b"web"
    else:
        assert second not in mesh.problems
        assert first not in mesh._groups.sockets._wanted.get(("tcp", "::"), ())
        assert _is_refused("::1", first)
    await net.cluster.do(c.DeleteApp("web"))
    await wait_for_condition(lambda: not mesh.list_own_port_numbers()["tcp"])
    assert _is_refused("::1", first)


@pytest.mark.parametrize("protocol", ["tcp", "udp"])
async def test_an_ipv4_port_stays_closed_at_ipv6_floating_addresses(nursery, monkeypatch, protocol: str) -> None:
    """The daemon listens at one address. The sockets bind freely, so no address is put on an interface."""
    four, six = "198.51.100.50", "2001:db8::50"
    monkeypatch.setattr("runtime.network.floating_listeners.list_unbound_addresses", _as_if_on_a_lan)
    net = Net(nursery)
    net.addresses = {"n1": "127.0.0.1"}
    await net.start()
    for address in (four, six):
        await net.cluster.do(c.CreateAddress(FloatingAddress(address=address)))
    number = free_port("127.0.0.1")

    def list_open() -> set[str]:
        return {each for each in (four, six) if list_listening_ports(each, protocol, lambda port: port == number)}

    await _deploy(net, [Port(80, number, protocol=protocol)])
    await wait_for_condition(lambda: list_open() == {four, six})
    for address, expected in (("0.0.0.0", {four}), (None, {four, six})):
        changed = AppSpec(name="web", image="i", ports=[Port(80, number, protocol=protocol, host_address=address)])
        await net.cluster.do(c.CreateDeployment("web", Change(spec=changed), execute=True))
        assert net.fsm.state.apps["web"].spec.ports == changed.ports
        await wait_for_condition(lambda expected=expected: list_open() == expected)
        await wait_all_tasks_blocked()
        assert list_open() == expected


async def test_user_urls_cannot_reach_a_program_that_holds_a_published_ipv6_port(nursery, monkeypatch) -> None:
    four, six = "198.51.100.7", "2001:db8::7"
    monkeypatch.setattr(ssrf_protection, "own_addresses", lambda: {ip_address(four), ip_address(six)})
    net = Net(nursery)
    net.addresses = {"n1": "::"}
    await net.start()
    mesh, number = net.meshes["n1"], free_port("0.0.0.0")
    urls, second = ssrf_protection.UserUrlGuard(leads_to_apps=mesh.has_opened), PublishedPort(number, "tcp", "::")
    with open_bound_socket("::1", number, "tcp"):
        await _deploy(net, [Port(80, number)])
        await wait_for_condition(lambda: mesh.has_opened(number) and second in mesh.taken)
        assert await urls.addresses(four, number) == [ip_address(four)]
        with pytest.raises(httpx2.ConnectError, match="the node itself"):
            await urls.addresses(six, number)
    await wait_for_condition(lambda: second in mesh.open_ports)
    assert await urls.addresses(six, number) == [ip_address(six)]


def _as_if_on_a_lan(state, listening):
    return list_unbound_addresses(state, ["198.51.100.7" if each == "127.0.0.1" else each for each in listening])
