"""Tests the backends and weights of each frontend, and incremental updates of the route table."""

import random

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.app_spec import Port
from consensus.model.deployment import Change, DeploymentAction
from consensus.model.published_port import PublishedPort
from consensus.model.service import GivenEndpoint, ServicePort
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.update_strategy import Canary
from consensus.outcomes import Refusal
from runtime.network.route_table import RouteTable
from runtime.network.routes import Frontend, Route, VirtualAddressPort, compute_service_routes, restrict_host_mode_route
from tests.consensus.making import Feed, spec
from tests.consensus.random_commands import random_command

RUNNING = TaskStatus(state=TaskState.RUNNING, health="healthy", ip_address="10.244.1.2")


def all_routes(feed: Feed) -> dict[Frontend, Route]:
    return {
        frontend: r
        for s in feed.state.services.values()
        for frontend, r in compute_service_routes(feed.state, s).items()
    }


def serve(feed: Feed, *apps: str) -> None:
    """Places all replicas and reports those of `apps` as running."""
    unplaced = sorted(feed.state.unplaced_task_ids)
    feed.accepted(c.PlaceTasks([c.Placement(task_id, "n1") for task_id in unplaced]))
    feed.report(RUNNING, *(task.id for app in apps for task in feed.tasks(app)))


def weight_by_app(route: Route) -> dict[str, int]:
    weights: dict[str, int] = {}
    for backend, weight in zip(route.backends, route.weights, strict=True):
        app = backend.task_id.split(".")[0]
        weights[app] = weights.get(app, 0) + weight
    return weights


def test_a_virtual_address_has_all_apps_and_external_endpoints_by_weight() -> None:
    feed = Feed()
    feed.add_nodes(1)
    given = [GivenEndpoint("192.0.2.7", 8000, weight=2)]
    feed.accepted(
        c.CreateService(name="shop", ports=[ServicePort(80, host_port=9000)], endpoints=given),
        c.DeployApp(spec("old", 3, service="shop", ports=[Port(80, 8080)])),
        c.DeployApp(spec("new", 1, service="shop", ports=[Port(80)])),
    )
    serve(feed, "old", "new")
    address = VirtualAddressPort(feed.state.services["shop"].virtual_ip, 80, "tcp")
    routes = all_routes(feed)
    assert set(routes) == {PublishedPort(8080, "tcp"), PublishedPort(9000, "tcp"), address}
    assert routes[address].weights == (1, 1, 1, 1, 1)
    assert weight_by_app(routes[PublishedPort(8080, "tcp")]) == {"old": 3}
    feed.accepted(
        c.UpdateService(name="shop", load_balancing_strategy="weighted-round-robin", weights={"old": 9, "new": 1})
    )
    assert weight_by_app(all_routes(feed)[address]) == {"old": 9, "new": 1, "192": 2}
    assert all_routes(feed)[address].backends[-1].port == 8000


def test_a_service_port_routes_to_the_container_port_of_each_revision() -> None:
    """Also to replicas whose revision does not have the service port yet, or no longer."""
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("web", 1, ports=[Port(8080), Port(9090, service_port=81)])))

    def ports() -> dict[int, list[int]]:
        serve(feed, "web")
        return {
            frontend.port: sorted(backend.container_port for backend in route.backends)
            for frontend, route in all_routes(feed).items()
            if isinstance(frontend, VirtualAddressPort)
        }

    assert ports() == {8080: [8080], 81: [9090]}
    new = spec("web", 1, ports=[Port(8080, service_port=80), Port(9091, service_port=81), Port(8080, service_port=82)])
    feed.accepted(c.CreateDeployment("web", Change(spec=new), Canary(percentage=50), execute=True))
    (deployment,) = feed.state.deployments.values()
    feed.accepted(c.CreateTasks("web", [1], deployment.new_revision))
    assert ports() == {8080: [8080, 8080], 81: [9090, 9091]}
    feed.accepted(c.AdvanceDeployment(deployment.id, deployment.version, DeploymentAction.PROMOTE, "m"))
    assert ports() == {80: [8080, 8080], 81: [9090, 9091], 82: [8080, 8080]}


def test_a_replica_is_removed_only_from_the_service_whose_check_fails() -> None:
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("web", 2, ports=[Port(80, 8080), Port(90, 9090, service="metrics")])))
    serve(feed, "web")
    first, second = feed.tasks()

    def backends() -> dict[int, list[str]]:
        routes = all_routes(feed)
        return {port: [b.task_id for b in routes[PublishedPort(port, "tcp")].backends] for port in (8080, 9090)}

    both = [first.id, second.id]
    feed.report(replace(RUNNING, service_health={"": Health.HEALTHY, "metrics": Health.UNHEALTHY}), first.id)
    assert backends() == {8080: both, 9090: [second.id]}
    assert feed.tasks()[0].health is Health.UNHEALTHY
    last = feed.fsm.events.freeze().events[-2:]
    assert [event.data["name"] for event in last if event.type == "service_updated"] == ["web", "metrics"]
    feed.report(replace(RUNNING, service_health=Health.UNHEALTHY), first.id)
    assert backends() == {8080: [second.id], 9090: both}


def test_a_service_port_routes_to_the_same_named_port_of_each_app() -> None:
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(
        c.CreateService(name="shop", ports=[ServicePort(443, "http", host_port=443)]),
        c.DeployApp(spec("old", service="shop", ports=[Port(80, name="http")])),
        c.DeployApp(spec("new", service="shop", ports=[Port(9090), Port(8080, name="http")])),
        c.DeployApp(spec("other", service="shop", ports=[Port(80)])),
    )
    serve(feed, "old", "new", "other")
    backends = all_routes(feed)[PublishedPort(443, "tcp")].backends
    assert {backend.task_id.split(".")[0]: backend.container_port for backend in backends} == {"old": 80, "new": 8080}
    refusal = feed(c.UpdateService(name="shop", endpoints=[GivenEndpoint("192.0.2.7")]))
    assert isinstance(refusal, Refusal)
    assert refusal.message.startswith("endpoints[0].port: required")


def test_a_canary_gets_its_percentage_regardless_of_its_replica_count() -> None:
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("web", 3, ports=[Port(80, 8080)])))
    serve(feed, "web")
    feed.accepted(c.CreateDeployment("web", Change(image="new"), Canary(percentage=10), execute=True))
    (deployment,) = feed.state.deployments.values()
    if deployment.step == 0:
        feed.accepted(c.AdvanceDeployment(deployment.id, deployment.version, DeploymentAction.STEP, "m"))
        (deployment,) = feed.state.deployments.values()
    feed.accepted(c.RemoveTasks([feed.tasks()[0].id]))
    feed.accepted(c.CreateTasks("web", [1], deployment.new_revision))
    serve(feed, "web")
    route = all_routes(feed)[PublishedPort(8080, "tcp")]
    revisions = [feed.state.tasks[backend.task_id].revision for backend in route.backends]
    assert sorted(zip(revisions, route.weights, strict=True), key=lambda pair: pair[1]) == [
        (deployment.new_revision, 2),
        (deployment.old_revision, 9),
        (deployment.old_revision, 9),
    ]


def test_a_node_with_only_a_rejected_replica_still_serves_its_host_port() -> None:
    feed = Feed()
    feed.add_nodes(2)
    feed.accepted(c.DeployApp(spec("web", 1, ports=[Port(80, 8080, mode="host"), Port(80, 8081, service_port=81)])))
    serve(feed, "web")
    key = feed.accepted(
        c.CreateDeployment("web", Change(image="new"), Canary(percentage=5), execute=True)
    ).deployment_id
    feed.accepted(c.CreateTasks("web", [2], feed.state.deployments[key].new_revision))
    (canary,) = (task.id for task in feed.tasks() if task.node_id is None)
    feed.accepted(c.PlaceTasks([c.Placement(canary, "n2")]))
    feed.report(RUNNING, canary)
    feed.accepted(c.RollbackDeployment(key))
    for port, is_served in ((8080, True), (8081, False)):
        route = restrict_host_mode_route(all_routes(feed)[PublishedPort(port, "tcp")], "n2")
        weights = {backend.task_id: weight for backend, weight in zip(route.backends, route.weights, strict=True)}
        assert bool(weights[canary]) == is_served


def test_incremental_updates_equal_a_full_computation() -> None:
    rng = random.Random(1)
    for _ in range(3):
        feed, table, touched = Feed(), RouteTable("n1"), set[str]()
        feed.fsm.add_app_change_listener(touched.update)
        for _ in range(400):
            before = dict(table.routes)
            feed(random_command(rng, feed.state))
            if rng.random() < 0.5:
                continue
            changed = table.update(feed.state, touched)
            touched.clear()
            assert table.routes == all_routes(feed)
            expected = {f for f in before.keys() | table.routes.keys() if before.get(f) != table.routes.get(f)}
            assert changed == expected
