"""Tests that workloads that require network isolation are not placed on nodes that cannot enforce it."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.mounts import VolumeMount
from consensus.model.node import ConditionKind, NodeCondition
from consensus.model.overlay_network import OverlayMode
from consensus.model.task import TaskState, TaskStatus
from consensus.model.tenant import Tenant
from consensus.model.volume import Volume
from consensus.replica.backup_restore import convert_backup_snapshot
from consensus.replica.event_history import EventLogSnapshot
from consensus.replica.fingerprint import Fingerprint
from consensus.replica.snapshot import StateSnapshot
from hivemind.orchestrator.apps import global_apps, replicas
from hivemind.orchestrator.nodes import missing_isolation
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from tests.consensus.making import CLUSTER, Feed, facts, running, spec
from tests.runtime.network.nft.overlay_state import policy

OFF, VXLAN = OverlayMode.OFF, OverlayMode.VXLAN
GUARDS = ["internal", "policy"]


def add_node(feed, number, overlay):
    about = replace(facts(number), overlay=overlay)
    feed.accepted(c.AddNode(f"n{number}", about), c.StartNode(f"n{number}", "b", about))


def cluster(*overlays, level=LEVEL):
    feed = Feed(level=level)
    for number, overlay in enumerate(overlays, start=1):
        add_node(feed, number, overlay)
    return feed


def reconcile_until_stable(feed):
    """Returns the wanted tasks of `shop/db` once the leader has nothing left to do."""
    for _ in range(10):
        state = feed.state
        commands = (
            global_apps.plan_global_app_nodes(state, state.apps)
            or replicas.plan(state, state.apps)
            or missing_isolation.plan_unisolated_removals(state, NodeLoadAndCoordinates())
            or placement.plan(state, NodeLoadAndCoordinates())
        )
        if not commands:
            return [task for task in state.list_app_tasks("shop/db") if task.wanted]
        feed.accepted(*commands)
    raise AssertionError("the leader does not come to rest")


def deploy(feed, guard, **fields):
    if guard == "policy" and not feed.state.network_policies:
        feed.accepted(c.CreateNetworkPolicy(policy(namespace="shop")))
    if guard == "tenant":
        about = {"owner_id": "u1", "namespaces": ["shop"], "isolation_level": "network_only"}
        feed.accepted(c.CreateTenant(Tenant(id="t", name="t", created_at_s=1.0, updated_at_s=1.0, **about)))
    feed.accepted(c.DeployApp(replace(spec("db", 1), namespace="shop", internal=guard == "internal", **fields)))
    return reconcile_until_stable(feed)


def replace_replicas(feed):
    feed.accepted(c.RemoveTasks([task.id for task in feed.state.list_app_tasks("shop/db")]))
    return reconcile_until_stable(feed)


@pytest.mark.parametrize("guard", [*GUARDS, "tenant"])
def test_a_node_without_the_overlay_needs_an_admins_approval(guard):
    feed = cluster(OFF, VXLAN)
    feed.accepted(c.LabelNode("n1", {"hivemind.unguarded": "blog", "hivemind.trusts": "*"}, []))
    (task,) = deploy(feed, guard, node_affinity="node.id=n1")
    assert task.node_id is None
    assert all(part in task.placement_message for part in ("(n1: ", "overlay", "shop", "hivemind.unguarded"))
    feed.accepted(c.LabelNode("n1", {"hivemind.unguarded": "blog+shop"}, []))
    assert [task.node_id for task in reconcile_until_stable(feed)] == ["n1"]


def test_plain_networks_run_everywhere():
    assert [task.node_id for task in deploy(cluster(OFF), "", networks=["back"])] == ["n1"]


@pytest.mark.parametrize("guard", GUARDS)
def test_a_global_app_leaves_out_nodes_without_the_overlay(guard):
    assert [task.node_id for task in deploy(cluster(OFF, VXLAN), guard, mode="global")] == ["n2"]


def test_a_new_policy_stops_no_replica():
    feed = cluster(OFF)
    before = deploy(feed, "", mode="global")
    feed.accepted(c.CreateNetworkPolicy(policy(namespace="shop")))
    assert reconcile_until_stable(feed) == before != []


@pytest.mark.parametrize("guard", GUARDS)
def test_unisolated_apps_from_before_the_upgrade_run_until_deleted(guard):
    feed = cluster(OFF, level=3)
    assert [task.node_id for task in deploy(feed, guard)] == ["n1"]
    feed.accepted(c.RaiseFeatureLevel(LEVEL))
    assert [task.node_id for task in replace_replicas(feed)] == ["n1"]
    feed.accepted(c.DeleteApp("shop/db"))
    assert [task.node_id for task in deploy(feed, guard)] == [None]


def test_isolated_apps_from_before_the_upgrade_stay_isolated():
    feed = cluster(VXLAN, level=3)
    deploy(feed, "internal")
    add_node(feed, 2, OFF)
    feed.accepted(c.RaiseFeatureLevel(LEVEL))
    assert [task.node_id for task in replace_replicas(feed)] == ["n1"]


def test_unisolated_apps_from_an_older_backup_keep_running():
    feed = cluster(OFF, level=3)
    deploy(feed, "internal")
    empty = {"fingerprint": Fingerprint(()), "sessions": [], "parts": [], "history": EventLogSnapshot((), None)}
    backup = StateSnapshot(index=feed.fsm.index, state=feed.state, **empty)
    image = convert_backup_snapshot(backup, CLUSTER, admin=None, time_s=9.0)
    assert image.state.cluster.unguarded.keys() == {"shop/db"}


@pytest.mark.parametrize("case", ["waits", "runs", "has data", "no other node"])
def test_a_waiting_task_leaves_a_node_that_cannot_isolate_unless_it_is_pinned(case):
    feed = cluster(VXLAN)
    fields = {"networks": ["back"]}
    if case == "has data":
        feed.accepted(c.CreateVolume(Volume(name="data", namespace="shop", created_at_s=1.0)))
        fields["volumes"] = [VolumeMount(name="data", mount_path="/data")]
    (task,) = deploy(feed, "", **fields)
    feed.report(
        replace(running(), ip_address="10.244.0.2") if case == "runs" else TaskStatus(state=TaskState.STARTING), task.id
    )
    if case != "no other node":
        add_node(feed, 2, VXLAN)
    condition = NodeCondition(kind=ConditionKind.NO_ISOLATION, message="there is no nft")
    feed.accepted(c.ReportConditions("n1", "b", (condition,)))
    (after,) = reconcile_until_stable(feed)
    assert (after.node_id, after.id == task.id) == (("n2", False) if case == "waits" else ("n1", True))
