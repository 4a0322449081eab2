"""Tests how an upgrade selects the newest version and handles each kind of node."""

import itertools
from typing import Any

import pytest
from msgspec.structs import replace

from api.interfaces.upgrade import UpgradeRefused
from consensus.model.node import Node, NodeFacts, NodeStatus
from consensus.model.rolling_reboot import NodeRebootProgress, RebootRun
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.installation.services import Installation, Method, Swap, SwapState
from hivemind.upgrade import plan
from hivemind.upgrade.manual_upgrade_commands import make_install_command
from tests.consensus.making import CLUSTER

FACTS = NodeFacts(address="fd00::1", api_port=4483, peer_port=7946, architecture="arm64", version="0.0.9")


def make_installation(digest: str, *, at_s: float | None = None, **fields: Any) -> Installation:
    swap = None if at_s is None else Swap(state=SwapState.CONFIRMED, digest=digest, began_at_s=at_s)
    return replace(
        Installation(method=Method.SCRIPT, version="0.10.0", digest=digest, feature_level=4, swap=swap), **fields
    )


def make_inventory(
    status: NodeStatus = NodeStatus.READY, **installations: Installation | None
) -> plan.ClusterInventory:
    nodes = {name: Node(id=name, facts=FACTS, status=status, status_since_s=0, joined_at_s=0) for name in installations}
    return plan.ClusterInventory(
        state=State(cluster=CLUSTER, nodes=Map(nodes)),
        leader="a",
        voters=("a", "b", "c"),
        installations=installations,
        silent={},
    )


@pytest.mark.parametrize(
    ("newer", "older"),
    [
        (make_installation("new", feature_level=5), make_installation("old", at_s=9, version="1.0")),
        (make_installation("new"), make_installation("old", at_s=9, version="0.9.0")),
        (make_installation("new", at_s=2), make_installation("old", at_s=1)),
        (make_installation("new", at_s=2), make_installation("old")),
        (
            make_installation("new", at_s=2),
            make_installation("old", swap=Swap(state=SwapState.ROLLED_BACK, digest="new", began_at_s=3)),
        ),
        (
            make_installation("new", at_s=2),
            make_installation("old", swap=Swap(state=SwapState.TRYING, digest="new", began_at_s=3)),
        ),
        (make_installation("new"), None),
        # Installed with --no-rollback, or by a package: no swap is recorded.
        (make_installation("new", installed_at_s=2), make_installation("old", at_s=1, installed_at_s=1)),
        (
            make_installation(
                "new", installed_at_s=2, swap=Swap(state=SwapState.ROLLED_BACK, digest="next", began_at_s=3)
            ),
            make_installation("old", at_s=1, installed_at_s=1),
        ),
        (
            make_installation("kept on disk", at_s=3, installed_at_s=1),
            make_installation("given up", at_s=2, installed_at_s=2),
        ),
    ],
)
def test_the_newest_version_is_chosen_whichever_node_is_asked(newer: Installation, older: Installation | None) -> None:
    for (new, old), asked in itertools.product(("ab", "ba"), "ab"):
        assert plan.choose_newest_version_node(make_inventory(**{new: newer, old: older}), asked) == new


def test_a_version_is_dated_by_its_first_installation() -> None:
    found = make_inventory(
        a=make_installation("old", at_s=1), b=make_installation("new", at_s=2), c=make_installation("old", at_s=3)
    )
    assert [plan.choose_newest_version_node(found, asked) for asked in "abc"] == ["b"] * 3


def test_versions_that_cannot_be_ordered_are_rejected() -> None:
    with pytest.raises(UpgradeRefused, match="--from"):
        plan.choose_newest_version_node(make_inventory(a=make_installation("one"), b=make_installation("other")), "a")


@pytest.mark.parametrize("status", NodeStatus)
def test_a_restart_requires_all_nodes_to_be_ready_or_to_have_left(status: NodeStatus) -> None:
    absences = list(plan.list_restart_blockers(make_inventory(status, a=make_installation("old"))))
    assert bool(absences) == (status not in (NodeStatus.READY, NodeStatus.LEFT))


@pytest.mark.parametrize(("status", "absences"), [("running", ["a reboot of nodes is in progress"]), ("failed", [])])
def test_no_daemon_restarts_during_a_reboot(status, absences: list[str]) -> None:
    step = NodeRebootProgress(node_id="a", since_s=0)
    run = RebootRun(id="1", node_ids=("a",), timeout_s=1, step=step, status=status, started_at_s=0)
    found = make_inventory(a=make_installation("old"))
    assert (
        list(plan.list_restart_blockers(replace(found, state=replace(found.state, reboots=Map({"1": run})))))
        == absences
    )


def test_non_voters_upgrade_first_and_the_leader_last() -> None:
    assert plan.order_nodes_for_upgrade("abcd", make_inventory()) == ["d", "b", "c", "a"]


@pytest.mark.parametrize("method", Method)
def test_a_node_that_cannot_upgrade_gets_a_reason_and_its_command(method: Method) -> None:
    found = make_inventory(a=make_installation("old", method=method, obstacle="no systemd"))
    (node,) = plan.plan_node_upgrades(found, make_installation("new"), make_install_command(FACTS, "sha256//a+b="))
    assert (node.status, bool(node.message)) == ("manual", True)
    assert (
        node.command
        == {
            Method.SCRIPT: "curl -fsSk --pinnedpubkey sha256//a+b= 'https://[fd00::1]:4483/install' | sh",
            Method.DEB: "apt install --reinstall ./hivemind_0.10.0_arm64.deb",
            Method.UV: "uv tool install --force ./hivemind-0.10.0-py3-none-any.whl && systemctl restart hivemind",
            Method.CONTAINER: "docker stop hivemind && docker rm hivemind",
            Method.CLONE: "git pull",
            Method.OTHER: "",
        }[method]
    )


@pytest.mark.parametrize(
    ("version", "status"),
    [("0.8.0", "manual"), ("0.9.0", "manual"), ("unknown", "manual"), ("0.10.0.dev1", "waiting"), ("1.0", "waiting")],
)
def test_a_node_before_0_10_needs_the_install_script(version: str, status: str) -> None:
    found = make_inventory(a=make_installation("old", version=version))
    (node,) = plan.plan_node_upgrades(found, make_installation("new"), "curl | sh")
    is_manual = status == "manual"
    assert (node.status, node.command == "curl | sh", "Python" in node.message) == (status, is_manual, is_manual)


def test_the_restart_of_the_only_voter_is_announced() -> None:
    found = replace(make_inventory(a=make_installation("old"), b=make_installation("new")), voters=("a",))
    (warning,) = plan.list_leader_outage_warnings(found, plan.plan_node_upgrades(found, make_installation("new"), ""))
    assert "node a restarts" in warning
