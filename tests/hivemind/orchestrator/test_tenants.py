"""Tests the placement and preemption of tenants' containers."""

from typing import Any

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.node import TENANT_LABEL
from consensus.model.overlay_network import OverlayMode
from consensus.model.tenant import Tenant
from hivemind.orchestrator.apps import replicas
from hivemind.orchestrator.placing import placement
from tests.consensus.making import Feed, facts, spec
from tests.hivemind.orchestrator.test_preemption import IDLE, reconcile_until_stable


def cluster(nodes: int, level: str = "soft", **of_facts: Any) -> Feed:
    """The tenant `red` has the namespace `shop`."""
    feed = Feed()
    for number in range(1, nodes + 1):
        about = replace(facts(number, **of_facts), overlay=OverlayMode.VXLAN)
        feed.accepted(c.AddNode(f"n{number}", about), c.StartNode(f"n{number}", "b", about))
    tenant = Tenant(id="red", name="Red", namespaces=["shop"], owner_id="u1", created_at_s=1.0, updated_at_s=1.0)
    feed.accepted(c.CreateTenant(replace(tenant, isolation_level=level)))
    return feed


def nodes_of(feed: Feed, app: str) -> set[str | None]:
    return {task.node_id for task in feed.tasks(app) if task.wanted}


def test_a_hard_tenant_runs_only_on_its_dedicated_nodes() -> None:
    feed = cluster(3, "hard")
    feed.accepted(c.DeployApp(spec("web", 4, namespace="shop")), c.DeployApp(spec("open", 4)))
    reconcile_until_stable(feed)
    assert nodes_of(feed, "shop/web") == {None}
    messages = {task.placement_message for task in feed.tasks("shop/web")}
    assert messages == {"no node fits: 3 nodes without the label hivemind.tenant=red"}
    assert nodes_of(feed, "open") == {"n1", "n2", "n3"}

    feed.accepted(c.LabelNode("n3", {TENANT_LABEL: "red"}, []))
    for _ in range(6):
        reconcile_until_stable(feed)
        feed.accepted(*replicas.plan(feed.state, feed.state.apps))
        outdated = [task.id for task in feed.state.tasks.values() if task.wanted and feed.state.is_outdated(task)]
        feed.accepted(c.RemoveTasks(outdated))
        feed.accepted(
            *(
                c.ReportTasks(node, [], [t.id for t in feed.state.list_node_tasks(node) if not t.wanted])
                for node in ("n1", "n2", "n3")
            )
        )
    assert nodes_of(feed, "shop/web") == {"n3"}
    assert nodes_of(feed, "open") == {"n1", "n2"}


def test_a_tenant_preempts_only_its_own_containers() -> None:
    feed = cluster(1, cpu=2.0)
    feed.accepted(c.DeployApp(spec("other", 1, cpu=1, priority_class="low-priority")))
    feed.accepted(c.DeployApp(spec("own", 1, cpu=1, namespace="shop", priority_class="low-priority")))
    reconcile_until_stable(feed)
    feed.accepted(c.DeployApp(spec("vip", 1, cpu=3, namespace="shop", priority_class="high-priority")))
    assert not any(isinstance(command, c.RemoveTasks) for command in placement.plan(feed.state, IDLE))
    feed.accepted(c.DeployApp(spec("small", 1, cpu=2, namespace="shop", priority_class="high-priority")))
    stopped = [each.task_ids for each in placement.plan(feed.state, IDLE) if isinstance(each, c.RemoveTasks)]
    assert stopped == [[feed.tasks("shop/own")[0].id]]


def test_the_containers_of_a_suspended_tenant_stop_and_restart() -> None:
    feed = cluster(1)
    feed.accepted(c.DeployApp(spec("web", 3, namespace="shop")), c.DeployApp(spec("open", 1)))
    reconcile_until_stable(feed)
    feed.accepted(c.SuspendTenant("red", suspended=True))
    reconcile_until_stable(feed)
    assert (nodes_of(feed, "shop/web"), nodes_of(feed, "open")) == (set(), {"n1"})
    gone = [task.id for task in feed.tasks("shop/web")]
    feed.accepted(c.ReportTasks("n1", [], gone), c.SuspendTenant("red", suspended=False))
    reconcile_until_stable(feed)
    assert len([task for task in feed.tasks("shop/web") if task.serving]) == 3
