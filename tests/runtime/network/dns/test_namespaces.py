"""Tests DNS resolution of service names that exist in several namespaces."""

import dns.message
import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.overlay_network import OverlayMode
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.store.state import State
from runtime.network.dns.clients import Client, ClientIdentifier
from runtime.network.dns.name_resolution import find_ptr_name, resolve_name
from runtime.network.dns.resolv_conf import ResolvConf
from runtime.network.dns.responses import EncodedResponse, answer_query
from runtime.network.dns.server import Resolver
from runtime.network.dns.upstream import UpstreamResolvers
from runtime.network.routes import VirtualAddressPort, compute_service_routes
from tests.consensus.making import Feed, facts, spec

ADDRESSES = {("db", "default"): "10.244.0.2", ("db", "shop"): "10.244.0.3", ("cache", "default"): "10.244.0.4"}


@pytest.fixture
def cluster() -> Feed:
    feed = Feed()
    about = replace(facts(1), overlay=OverlayMode.VXLAN)
    feed.accepted(c.AddNode("n1", about), c.StartNode("n1", "b1", about))
    for (name, namespace), address in ADDRESSES.items():
        outcome = feed.accepted(c.DeployApp(replace(spec(name, 1), namespace=namespace)))
        (task_id,) = outcome.task_ids  # type: ignore[union-attr]
        feed.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
        status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=address)
        feed.accepted(c.ReportTasks(node_id="n1", reports=[c.TaskReport(task_id, status)]))
    return feed


@pytest.mark.parametrize(
    ("name", "namespace", "owner"),
    [
        ("db", "default", "default"),
        ("db", "shop", "shop"),
        ("db", "dev", "default"),
        ("db.local", "shop", "shop"),
        ("1.db", "shop", "shop"),
        ("db-1.db", "default", "default"),
        ("db.shop", "default", "shop"),
        ("db.shop.local", "default", "shop"),
        ("db.shop.svc.cluster.local", "default", "shop"),
        ("db.shop.svc", "default", "shop"),
        ("1.db.shop", "default", "shop"),
        ("db.default", "shop", "default"),
    ],
)
def test_a_name_is_found_in_the_clients_own_namespace_first(
    cluster: Feed, name: str, namespace: str, owner: str
) -> None:
    found = resolve_name(cluster.state, frozenset(), name, Client(namespace))
    assert found is not None
    assert [target.address for target in found] == [ADDRESSES["db", owner]]


@pytest.mark.parametrize("address", ["10.244.0.1", "10.244.0.0"])
def test_a_query_from_the_node_is_not_mistaken_for_one_from_a_new_container(cluster: Feed, address: str) -> None:
    assert ClientIdentifier(cluster.state).find_by_address(cluster.state, address) == Client()


def test_a_client_is_in_the_namespace_of_its_container(cluster: Feed) -> None:
    clients = ClientIdentifier(cluster.state)
    assert not clients.alike
    for (_, namespace), address in ADDRESSES.items():
        found = clients.find_by_address(cluster.state, address)
        assert found is not None
        assert found.namespace == namespace
    for outside in ("127.0.0.1", "10.244.0.1"):
        assert clients.find_by_address(cluster.state, outside) == Client("default")
    assert clients.find_by_address(cluster.state, "10.244.0.99") is None, "a container that has just started"


async def test_a_new_container_gets_a_response_when_its_namespace_is_known(cluster: Feed) -> None:
    """Its first question can come before the report of its address has been applied."""
    resolver = Resolver(cluster.fsm, dead=frozenset, upstream=UpstreamResolvers(lambda: ResolvConf((), ())))
    outcome = cluster.accepted(c.DeployApp(replace(spec("web", 1), namespace="shop")))
    (task_id,) = outcome.task_ids  # type: ignore[union-attr]
    cluster.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
    query = dns.message.make_query("db", "A").to_wire()
    answers: list[bytes | None] = []

    async def ask() -> None:
        answers.append(await resolver._answer_or_forward(query, "10.244.0.9", None, tcp=False))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        assert not answers
        status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address="10.244.0.9")
        cluster.accepted(c.ReportTasks(node_id="n1", reports=[c.TaskReport(task_id, status)]))
    assert answers[0] is not None
    (found,) = dns.message.from_wire(query[:2] + answers[0]).answer
    assert [record.to_text() for record in found] == [ADDRESSES["db", "shop"]]


class Rules:
    """Packet rules that follow the state later."""

    def __init__(self, state: State) -> None:
        self.enforced: State | None = state
        self._changed = trio.Event()

    async def wait_for_enforced_change(self) -> None:
        await self._changed.wait()

    def follow(self, state: State) -> None:
        self.enforced = state
        self._changed.set()


async def test_a_new_container_is_answered_when_the_packet_rules_know_it(cluster: Feed) -> None:
    """They drop the first packet of a container that they do not know, which is sent again after a second."""
    rules = Rules(cluster.state)
    upstream = UpstreamResolvers(lambda: ResolvConf((), ()))
    resolver = Resolver(cluster.fsm, dead=frozenset, upstream=upstream, filter_=rules)
    outcome = cluster.accepted(c.DeployApp(replace(spec("web", 1), namespace="shop")))
    (task_id,) = outcome.task_ids  # type: ignore[union-attr]
    cluster.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
    cluster.report(TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address="10.244.0.9"), task_id)
    clients = []

    async def ask() -> None:
        assert resolver._identify_client("10.244.0.9") is None
        clients.append(await resolver._wait_for_new_client("10.244.0.9"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        assert not clients
        rules.follow(cluster.state)
    assert clients[0].namespace == "shop"
    assert resolver._identify_client("10.244.0.3") is not None, "containers that the rules knew before"


def test_virtual_addresses_have_names_with_their_namespace(cluster: Feed) -> None:
    address = cluster.state.services["shop/db"].virtual_ip
    assert find_ptr_name(cluster.state, frozenset(), address) == "vip.db.shop.local"
    for name, namespace in (("vip.db.shop.local", "default"), ("vip.db", "shop")):
        found = resolve_name(cluster.state, frozenset(), name, Client(namespace))
        assert found is not None
        assert [target.address for target in found] == [address]


def test_answers_depend_on_the_clients_namespace(cluster: Feed) -> None:
    query = dns.message.make_query("db", "A")
    addresses = {}
    for namespace in ("default", "shop"):
        encoded = answer_query(cluster.state, frozenset(), query.to_wire(), tcp=False, client=Client(namespace))
        assert isinstance(encoded, EncodedResponse)
        response = dns.message.from_wire(query.to_wire()[:2] + encoded.variants[0])
        addresses[namespace] = response.answer[0][0].to_text()
    assert addresses == {namespace: ADDRESSES["db", namespace] for namespace in ("default", "shop")}


def test_aliases_resolve_like_the_app_name(cluster: Feed) -> None:
    ports = [Port(container_port=80, host_port=8080)]
    outcome = cluster.accepted(c.DeployApp(replace(spec("web"), namespace="shop", aliases=["www"], ports=ports)))
    (task_id,) = outcome.task_ids  # type: ignore[union-attr]
    cluster.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
    status = TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address="10.244.0.30")
    cluster.accepted(c.ReportTasks(node_id="n1", reports=[c.TaskReport(task_id, status)]))
    state = cluster.state
    for name, namespace in (("www", "shop"), ("www.shop", "default"), ("web", "shop")):
        found = resolve_name(state, frozenset(), name, Client(namespace))
        assert found is not None
        assert [target.address for target in found] == ["10.244.0.30"]
    assert not resolve_name(state, frozenset(), "www", Client())
    (route,) = compute_service_routes(state, state.services["shop/www"])
    assert isinstance(route, VirtualAddressPort), "only the own service publishes the port"
    cluster.accepted(c.DeleteApp("shop/web"))
    assert "shop/www" not in cluster.state.services


def test_replicas_with_stable_names_are_found_before_they_are_ready(cluster: Feed) -> None:
    outcome = cluster.accepted(c.DeployApp(replace(spec("kafka", 2), namespace="shop", stable_names=True)))
    for number, task_id in enumerate(outcome.task_ids):  # type: ignore[union-attr]
        cluster.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
        status = TaskStatus(state=TaskState.RUNNING, health=Health.STARTING, ip_address=f"10.244.0.{20 + number}")
        cluster.accepted(c.ReportTasks(node_id="n1", reports=[c.TaskReport(task_id, status)]))
    for name, namespace, address in (
        ("kafka-0.kafka", "shop", "10.244.0.20"),
        ("kafka-1.kafka.shop.svc.cluster.local", "default", "10.244.0.21"),
    ):
        found = resolve_name(cluster.state, frozenset(), name, Client(namespace))
        assert found is not None
        assert [target.address for target in found] == [address]
    assert resolve_name(cluster.state, frozenset(), "kafka", Client("shop")) == ()


def test_names_resolve_only_for_services_that_the_client_may_connect_to(cluster: Feed) -> None:
    """The names `db` of two stacks, one of which has a network with `proxy`, and one with `back`."""
    places = {
        "shop": {"web": ["front", "proxy"], "db": ["back"], "admin": []},
        "blog": {"db": ["proxy"], "app": ["back"], "alone": ["alone"]},
    }
    addresses = {}
    for namespace, apps in places.items():
        for name, networks in apps.items():
            if (name, namespace) not in ADDRESSES:
                outcome = cluster.accepted(c.DeployApp(replace(spec(name), namespace=namespace, networks=networks)))
                (task_id,) = outcome.task_ids  # type: ignore[union-attr]
                addresses[namespace, name] = address = f"10.244.0.{20 + len(addresses)}"
                cluster.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
                cluster.report(TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, ip_address=address), task_id)
    state, clients = cluster.state, ClientIdentifier(cluster.state)

    def found(asking: tuple[str, str], name: str) -> list[str] | None:
        client = clients.find_by_address(state, addresses[asking])
        assert client is not None
        targets_ = resolve_name(state, frozenset(), name, client)
        return None if targets_ is None else [target.address for target in targets_]

    assert found(("blog", "db"), "web") == [addresses["shop", "web"]], "by a common network"
    assert found(("shop", "web"), "db.blog") == [addresses["blog", "db"]]
    assert found(("blog", "app"), "db") == [ADDRESSES["db", "default"]], "which accepts all"
    assert found(("blog", "alone"), "app") is None
    assert found(("blog", "alone"), "app.blog") is None
    assert found(("blog", "alone"), "1.app") is None
    (task,) = cluster.tasks("blog/app")
    assert found(("blog", "alone"), task.id) is None
    assert found(("shop", "admin"), "web") == [addresses["shop", "web"]], "a container without networks"
