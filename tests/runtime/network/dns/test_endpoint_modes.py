"""Tests DNS resolution for stacks, Kubernetes Services and each `endpoint_mode`."""

import dns.message
import pytest
import trio
import yaml

from api.formats.kubernetes.manifests import translate_manifests
from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import Port, VirtualService
from consensus.model.health_check import HealthCheck
from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.service import GivenEndpoint, ServiceCheck
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.network.dns.clients import ClientIdentifier
from runtime.network.dns.resolv_conf import ResolvConf
from runtime.network.dns.responses import ForwardUpstream, answer_query
from runtime.network.dns.server import Resolver
from runtime.network.dns.upstream import UpstreamResolvers
from runtime.network.routes import compute_service_routes
from runtime.tasks.service_links import make_service_env_vars
from tests.consensus.making import spec
from tests.runtime.network.named_cluster import STACK, NamedCluster

HEALTHY, STARTING, UNHEALTHY = Health.HEALTHY, Health.STARTING, Health.UNHEALTHY


def look_up(cluster, name, source):
    """The addresses of each variant of the answer for the container at `source`; None if the name is unknown."""
    clients, query = ClientIdentifier(cluster.state), dns.message.make_query(name, "A").to_wire()
    found = answer_query(
        cluster.state, frozenset(), query, tcp=True, client=clients.find_by_address(cluster.state, source)
    )
    if isinstance(found, ForwardUpstream):
        return None
    responses = (dns.message.from_wire(query[:2] + variant) for variant in found.variants)
    return [[record.address for rrset in response.answer for record in rrset] for response in responses]


def resolve(cluster, name, source):
    variants = look_up(cluster, name, source)
    return variants and sorted(variants[0])


@pytest.mark.parametrize("fields", [STACK, {"endpoint_mode": "vip"}])
def test_names_keep_their_address_while_replicas_change(fields):
    cluster = NamedCluster()
    (client,) = cluster.deploy("front", HEALTHY)
    (first,) = cluster.deploy("api", STARTING, aliases=["shop_api"], **fields)
    expected = {name: [cluster.get_virtual_ip(name)] for name in ("api", "shop_api")}
    for step in (
        lambda: None,
        lambda: cluster.change(first, health=HEALTHY),
        lambda: cluster.retire(first),
        lambda: cluster.change(first, state=TaskState.STOPPED),
        lambda: cluster.add_replica("api"),
    ):
        step()
        assert {name: resolve(cluster, name, client) for name in expected} == expected


@pytest.mark.parametrize(("level", "fields"), [(LEVEL, {}), (3, STACK)])
def test_plain_apps_and_older_clusters_resolve_to_healthy_replicas(level, fields):
    cluster = NamedCluster(level)
    healthy, starting = cluster.deploy("api", HEALTHY, STARTING, **fields)
    assert resolve(cluster, "api", starting) == resolve(cluster, "tasks.api", starting) == [healthy]
    cluster.change(healthy, health=UNHEALTHY)
    assert resolve(cluster, "api", starting) == []


@pytest.mark.parametrize(("name", "fields"), [("tasks.api", STACK), ("api", {**STACK, "endpoint_mode": "dnsrr"})])
def test_running_replicas_are_returned_while_none_is_healthy(name, fields):
    cluster = NamedCluster()
    (client,) = cluster.deploy("front", HEALTHY)
    first, second = cluster.deploy("api", STARTING, UNHEALTHY, **fields)
    assert resolve(cluster, name, client) == [first, second]
    cluster.change(first, health=HEALTHY)
    assert resolve(cluster, name, client) == [first]
    cluster.retire(first)
    assert resolve(cluster, name, client) == [second]
    cluster.retire(second)
    cluster.change(first, state=TaskState.STOPPING)
    assert resolve(cluster, name, client) == [second], "it drains"
    cluster.change(second, state=TaskState.STOPPED)
    assert resolve(cluster, name, client) == []


@pytest.mark.parametrize("guard", ["readiness", "service", "kubernetes"])
def test_a_failed_readiness_check_removes_even_the_last_replica(guard):
    cluster = NamedCluster()
    (client,) = cluster.deploy("front", HEALTHY)
    fields = {
        "readiness": {**STACK, "readiness_check": HealthCheck(command="true")},
        "service": STACK,
        "kubernetes": {"virtual_services": [VirtualService("api")]},
    }
    cluster.deploy("api", STARTING, **fields[guard])
    if guard == "service":
        cluster.accepted(c.UpdateService(name="api", health_check=ServiceCheck(protocol="tcp", port=80)))
    assert resolve(cluster, "tasks.api", client) == []
    assert resolve(cluster, "api", client) == [cluster.get_virtual_ip("api")]


@pytest.mark.parametrize("name", ["db", "shop_db", "db.default"])
@pytest.mark.parametrize("mode", [None, "dnsrr"])
def test_a_replicas_own_name_resolves_from_its_start(name, mode):
    """It may bind to the name, or check itself by it. Its predecessor must not answer that check."""
    cluster = NamedCluster()
    old, peer = cluster.deploy("db", STARTING, STARTING, aliases=["shop_db"], endpoint_mode=mode, **STACK)
    assert look_up(cluster, name, peer) == [[peer, old]]
    cluster.retire(peer)
    cluster.retire(old)
    new = cluster.add_replica("db", STARTING)
    assert look_up(cluster, name, new) == [[new]]
    assert look_up(cluster, name, old) == [[old]]


async def test_the_resolver_gives_the_own_address_of_a_replica_to_no_other_client():
    cluster = NamedCluster()
    (client,), (own,) = (cluster.deploy(name, HEALTHY, networks=["shop"], **STACK) for name in ("front", "db"))
    dead, query = frozenset(), dns.message.make_query("db", "A").to_wire()
    resolver = Resolver(cluster.fsm, dead=lambda: dead, upstream=None)
    for source, expected in [(own, own), (client, cluster.get_virtual_ip("db"))] * 2:
        response = dns.message.from_wire(
            query[:2] + resolver._answer_locally(query, resolver._identify_client(source), tcp=False)
        )
        assert response.answer[0][0].address == expected
    assert resolver.counters.hits == 2


async def test_a_container_that_is_reported_late_can_resolve_its_own_name(autojump_clock):
    """A report may take more than 2 s, as during an election. Names outside of the cluster do not wait."""
    cluster, dead, answers = NamedCluster(), frozenset(), {}
    resolver = Resolver(cluster.fsm, dead=lambda: dead, upstream=UpstreamResolvers(lambda: ResolvConf((), ())))
    (task_id,) = cluster.accepted(c.DeployApp(spec("db", 1, namespace="shop", **STACK))).task_ids
    cluster.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))

    async def ask(name):
        query = dns.message.make_query(name, "A").to_wire()
        assert resolver._identify_client("10.244.0.9") is None
        wire = await resolver._answer_or_forward(query, "10.244.0.9", None, tcp=False)
        answers[name] = [rrset[0].address for rrset in dns.message.from_wire(query[:2] + wire).answer]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask, "db")
        nursery.start_soon(ask, "example.com")
        await trio.sleep(5)
        assert answers == {"example.com": []}
        cluster.report(TaskStatus(state=TaskState.RUNNING, health=STARTING, ip_address="10.244.0.9"), task_id)
    assert answers["db"] == ["10.244.0.9"]


def test_kubernetes_services_resolve_to_their_virtual_address_unless_headless():
    cluster = NamedCluster()
    ports = [Port(80, service="db"), Port(80, service="peers")]
    ready, starting = cluster.deploy("pods", HEALTHY, STARTING, ports=ports, virtual_services=[VirtualService("db")])
    assert resolve(cluster, "db.default.svc.cluster.local", starting) == [cluster.get_virtual_ip("db")]
    assert resolve(cluster, "peers", starting) == resolve(cluster, "pods", starting) == [ready]


def test_services_that_publish_unready_addresses_resolve_to_all_running_replicas():
    cluster = NamedCluster()
    text = "kind: Pod\nmetadata: {name: pods, labels: {a: b}}\nspec: {containers: [{name: c, image: i}]}"
    for name, address in (("db", "null"), ("peers", "None")):
        text += f"\n---\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{selector: {{a: b}}, clusterIP: {address},"
        text += " publishNotReadyAddresses: true, ports: [{port: 80}]}"
    app = translate_manifests(yaml.safe_load_all(text), "default").apps["pods"]
    both = cluster.deploy("pods", HEALTHY, STARTING, ports=app.ports, virtual_services=app.virtual_services)
    assert resolve(cluster, "peers", both[1]) == both
    assert resolve(cluster, "db", both[1]) == [cluster.get_virtual_ip("db")]
    (route,) = compute_service_routes(cluster.state, cluster.state.services["db"]).values()
    assert [backend.address for backend in route.backends] == both
    assert {name.partition("_")[0] for name in make_service_env_vars(cluster.state, "default")} == {"DB"}
    cluster.retire(both[1])
    assert resolve(cluster, "peers", both[0]) == both[:1]


def test_names_in_other_networks_do_not_resolve():
    cluster = NamedCluster()
    (client,) = cluster.deploy("front", HEALTHY, networks=["front"], **STACK)
    cluster.deploy("db", STARTING, networks=["back"], **STACK)
    assert [resolve(cluster, name, client) for name in ("db", "tasks.db", "vip.db")] == [None] * 3


def test_a_node_without_packet_rules_returns_replica_addresses():
    cluster = NamedCluster()
    (client,) = cluster.deploy("front", HEALTHY)
    addresses = cluster.deploy("api", HEALTHY, endpoint_mode="vip")
    assert not ClientIdentifier(cluster.state).alike
    condition = NodeCondition(kind=ConditionKind.NO_ISOLATION, message="no nft", since_s=0.0)
    cluster.accepted(c.ReportConditions("n1", "b1", [condition]))
    assert resolve(cluster, "api", client) == addresses


def test_external_endpoints_and_apps_that_ask_for_dnsrr_keep_their_addresses():
    cluster = NamedCluster()
    (client,) = cluster.deploy("front", HEALTHY)
    (first,) = cluster.deploy("api", HEALTHY, aliases=["both"], **STACK)
    (second,) = cluster.deploy("other", HEALTHY, aliases=["both"], endpoint_mode="dnsrr")
    assert resolve(cluster, "both", client) == [first, second]
    cluster.accepted(c.UpdateService(name="api", endpoints=[GivenEndpoint("192.0.2.1")]))
    assert resolve(cluster, "api", client) == [first, "192.0.2.1"]
