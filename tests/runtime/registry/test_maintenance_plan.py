"""Tests which images registry maintenance replicates and deletes, against simple rules."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus.model.cluster_image import ClusterImage, ImageVersion
from consensus.model.node import Node, NodeFacts, NodeStatus
from consensus.store.persistent_map import Map
from consensus.store.state import State
from runtime.registry.maintenance_plan import (
    COPIES,
    LOST_NODE_GRACE_S,
    REPLACED_RETENTION_S,
    blobs_to_keep,
    find_unused_images,
    list_blob_sources,
    list_blobs_held_by_node,
    plan_copies_before_node_leaves,
    plan_image_replication,
    plan_orphan_adoption,
)
from tests.consensus.making import CLUSTER

_FACTS = NodeFacts(address="127.0.0.1", api_port=1, peer_port=2)
_NODES = ("a", "b", "c", "d")
_HOLDERS = st.lists(st.sampled_from((*_NODES, "gone")), max_size=3, unique=True)


def _version(digest: str, holders: list[str], replaced_at_s: float = 0.0) -> ImageVersion:
    return ImageVersion(
        digest=digest, size_bytes=1, blobs=[digest, "base"], holders=holders, replaced_at_s=replaced_at_s
    )


def _state(statuses: dict[str, NodeStatus], versions: list[ImageVersion]) -> State:
    node = Node(id="", facts=_FACTS, status_since_s=0.0, joined_at_s=0.0)
    nodes = {name: replace(node, id=name, status=status) for name, status in statuses.items()}
    row = ClusterImage(id="shop/web:1", namespace="shop", name="web:1", versions=versions)
    return State(cluster=CLUSTER, nodes=Map(nodes), cluster_images=Map({row.id: row}))


def test_pulls_spread_over_the_holders() -> None:
    state = _state({"a": NodeStatus.READY, "b": NodeStatus.READY, "c": NodeStatus.RESTARTING}, [])
    orders = [list_blob_sources(state, f"n{number}", "sha256:1", ["a", "b", "c"]) for number in range(100)]
    assert {order[-1] for order in orders} == {"c"}
    assert 25 < sum(order[0] == "a" for order in orders) < 75
    first = {list_blob_sources(state, "n1", f"sha256:{number}", ["a", "b"])[0] for number in range(20)}
    assert first == {"a", "b"}
    assert "a" not in list_blob_sources(state, "a", "sha256:1", ["a", "b"])


@given(st.fixed_dictionaries({node: st.sampled_from(NodeStatus) for node in _NODES}), _HOLDERS)
def test_copies_converge_to_two_live_nodes(statuses: dict[str, NodeStatus], holders: list[str]) -> None:
    state = _state(statuses, [_version("x", holders)])
    present = {node for node, status in statuses.items() if status in (NodeStatus.READY, NodeStatus.RESTARTING)}
    ready = {node for node, status in statuses.items() if status is NodeStatus.READY}
    reachable = bool(ready & set(holders))
    for _ in range(COPIES):
        wanted = [copy for node in _NODES for copy in plan_image_replication(state, node, now_s=LOST_NODE_GRACE_S)]
        assert len(wanted) <= 1, "two nodes would copy the same image"
        if not wanted:
            break
        assert set(wanted[0].targets) == ready - set(holders)
        holders = [*wanted[0].holders, wanted[0].targets[0]]
        state = _state(statuses, [_version("x", holders)])
    have = present & set(holders)
    if reachable:
        assert len(have) >= min(COPIES, len(have | ready))
    assert not [copy for node in _NODES for copy in plan_image_replication(state, node, now_s=LOST_NODE_GRACE_S)]


@given(st.dictionaries(st.sampled_from("abcd"), st.sampled_from(NodeStatus)), st.sets(st.sampled_from("abcd")))
def test_a_node_that_leaves_hands_its_copies_over(statuses: dict[str, NodeStatus], holders: set[str]) -> None:
    state = _state({**statuses, "e": NodeStatus.READY}, [_version("1", sorted({*holders, "e"}))])
    ready = {node_id for node_id, status in statuses.items() if status is NodeStatus.READY}
    given_away = list(plan_copies_before_node_leaves(state, "e"))
    assert len(given_away) == (len(holders & ready) < min(COPIES, len(ready)))
    for copy in given_away:
        assert set(copy.holders) == holders & ready
        assert set(copy.targets) == ready - holders


def test_a_lost_node_gets_a_grace_period() -> None:
    state = _state({"a": NodeStatus.READY, "b": NodeStatus.LOST, "c": NodeStatus.READY}, [_version("x", ["a", "b"])])
    assert not list(plan_image_replication(state, "a", now_s=LOST_NODE_GRACE_S - 1))
    assert [(copy.holders, copy.targets) for copy in plan_image_replication(state, "a", now_s=LOST_NODE_GRACE_S)] == [
        (["a"], ["c"])
    ]


def test_a_draining_node_gets_no_copies() -> None:
    state = _state({"a": NodeStatus.READY, "b": NodeStatus.READY, "c": NodeStatus.READY}, [_version("x", ["a"])])
    state = replace(state, nodes=state.nodes.set("b", replace(state.nodes["b"], draining=True)))
    assert [copy.targets for copy in plan_image_replication(state, "a", now_s=LOST_NODE_GRACE_S)] == [["c"]]


def test_blobs_referenced_by_a_tag_or_a_spec_are_kept() -> None:
    versions = [
        _version("current", ["a"]),
        _version("fresh", ["a"], 10_000.0 - REPLACED_RETENTION_S + 1),
        _version("used", ["a"], 1.0),
        _version("old", ["a"], 1.0),
    ]
    state = _state({"a": NodeStatus.READY}, versions)
    rows = list(state.cluster_images.values())
    assert find_unused_images(rows, {("shop", "used"), ("other", "old")}, now_s=10_000.0) == {"shop/web:1": ["old"]}
    left = replace(rows[0], versions=versions[:3])
    assert list_blobs_held_by_node(State(cluster=CLUSTER, cluster_images=Map({left.id: left})), "a") == {
        "current",
        "fresh",
        "used",
        "base",
    }
    assert not list_blobs_held_by_node(state, "b")
    assert not blobs_to_keep(state, "b")


def test_images_are_found_again_after_a_recovery() -> None:
    """The new cluster has none of the nodes that held the image, but one of them with its data and another name."""
    state = _state({"new": NodeStatus.READY}, [_version("x", ["a", "b"]), _version("y", ["a", "new"])])
    assert blobs_to_keep(state, "new") == {"x", "y", "base"}
    assert [found.digest for found in plan_orphan_adoption(state, "new", {"x", "base"})] == ["x"]
    assert not list(plan_orphan_adoption(state, "new", {"x"}))
