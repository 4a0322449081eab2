"""Tests which replicas are the backends of each route."""

from typing import Any

from msgspec.structs import replace

from consensus.commands import (
    CreateDeployment,
    CreateTasks,
    DeleteApp,
    Placement,
    PlaceTasks,
    ReportTasks,
    SetNodeStatus,
    TaskReport,
)
from consensus.model.app_spec import AppSpec, Port
from consensus.model.deployment import Change
from consensus.model.http_route import HttpRoute
from consensus.model.node import NodeStatus
from consensus.model.task import Health, TaskState, TaskStatus
from runtime.proxy.route_targets import TargetTable, build_app_targets
from tests.runtime.local_cluster import NODE, LocalCluster

SHOP = HttpRoute(domain="shop.example.com")


def make_web_spec(*routes: HttpRoute, **more: Any) -> AppSpec:
    ports = [Port(container_port=80, name="http"), Port(container_port=90, name="admin")]
    return AppSpec(**{"name": "web", "image": "i", "replicas": 2, "ports": ports, "routes": list(routes), **more})


class Table:
    """A table that follows a cluster."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._fsm = cluster.fsm
        self._touched: set[str] = set()
        self._table = TargetTable()
        self._fsm.add_app_change_listener(self._touched.update)

    def update(self) -> bool:
        touched, state = set(self._touched), self._fsm.state
        self._touched.clear()
        return not self._table.update(state, self._table.find_affected_apps(state, touched)).is_empty

    def ports(self) -> list[list[int]]:
        """Of the replicas of each route."""
        return [[replica.backend.port for replica in target.replicas] for target in self._table.targets]


async def report_task_status(cluster: LocalCluster, task_id: str, health: Health = Health.HEALTHY) -> None:
    status = TaskStatus(state=TaskState.RUNNING, health=health, ip_address="127.0.0.1", port_map={80: 8000, 90: 9000})
    await cluster.do(ReportTasks(node_id=NODE, reports=[TaskReport(task_id, status)]))


async def test_only_serving_replicas_are_route_backends() -> None:
    cluster = LocalCluster()
    await cluster.add_node()
    table = Table(cluster)
    admin = HttpRoute(domain="shop.example.com", path="/admin", port="admin")
    first, second = await cluster.deploy(make_web_spec(replace(SHOP, port=80), admin))
    assert table.update()
    assert table.ports() == [[], []]
    await report_task_status(cluster, first)
    await report_task_status(cluster, second)
    assert table.update()
    assert table.ports() == [[8000, 8000], [9000, 9000]]
    assert not table.update()
    await report_task_status(cluster, first, Health.UNHEALTHY)
    assert table.update()
    assert table.ports() == [[8000], [9000]]
    await cluster.do(DeleteApp(name="web"))
    assert table.update()
    assert table.ports() == []


async def test_each_version_gets_requests_at_the_port_of_its_own_route() -> None:
    cluster = LocalCluster()
    await cluster.add_node()
    (old,) = await cluster.deploy(make_web_spec(replace(SHOP, port=80), replicas=1))
    moved = Change(spec=make_web_spec(replace(SHOP, port=90), replicas=1, image="other"))
    await cluster.do(CreateDeployment(app="web", change=moved, execute=True))
    state = cluster.fsm.state
    await cluster.do(CreateTasks("web", [1], state.find_active_deployment(state.apps["web"]).new_revision))
    (new,) = set(cluster.fsm.state.tasks) - {old}
    await cluster.do(PlaceTasks([Placement(new, NODE)]))
    await report_task_status(cluster, old)
    await report_task_status(cluster, new)
    state = cluster.fsm.state
    (target,) = build_app_targets(state, state.apps["web"])
    assert {each.backend.task_id: each.backend.port for each in target.replicas} == {old: 8000, new: 9000}


async def test_apps_without_routes_change_nothing() -> None:
    cluster = LocalCluster()
    await cluster.add_node()
    table = Table(cluster)
    (task_id, _) = await cluster.deploy(make_web_spec())
    await report_task_status(cluster, task_id)
    assert not table.update()


async def test_replicas_of_a_lost_node_are_omitted() -> None:
    cluster = LocalCluster()
    await cluster.add_node()
    table = Table(cluster)
    (task_id,) = await cluster.deploy(make_web_spec(replace(SHOP, port="http"), replicas=1))
    await report_task_status(cluster, task_id)
    table.update()
    assert table.ports() == [[8000]]
    await cluster.do(SetNodeStatus(NODE, NodeStatus.READY, NodeStatus.LOST))
    assert table.update()
    assert table.ports() == [[]]
