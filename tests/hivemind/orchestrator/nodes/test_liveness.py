"""Tests when the leader marks a node as lost."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.commands import SetNodeStatus
from consensus.model.node import Node, NodeStatus
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.membership_view import MemberState, MemberView
from hivemind.orchestrator.nodes import liveness
from hivemind.orchestrator.nodes.liveness_observer import LivenessEvidence, NodeObserver
from tests.consensus.making import CLUSTER, facts

CONFIG = OrchestratorConfig()
ALIVE, SUSPECT, DEAD, LEFT = MemberState.ALIVE, MemberState.SUSPECT, MemberState.DEAD, MemberState.LEFT


def make_node(status: NodeStatus, name: str = "n1") -> Node:
    return Node(id=name, facts=facts(), status=status, status_since_s=0, joined_at_s=0, boot_id="boot1")


def make_member_view(state: MemberState, *, boot_id: str = "boot1", restarting: bool = False) -> MemberView:
    return MemberView("n1", state, boot_id, restarting)


def decide_status(status: NodeStatus, seen: MemberView | None, **evidence: Any) -> NodeStatus | None:
    state = State(cluster=CLUSTER, nodes=Map({"n1": make_node(status)}))
    commands = liveness.plan_node_statuses(state, {"n1": LivenessEvidence(view=seen, **evidence)}, CONFIG)
    if not commands:
        return None
    (command,) = commands
    assert isinstance(command, SetNodeStatus)
    assert (command.expected, command.boot_id) == (status, "boot1")
    return command.status


@pytest.mark.parametrize(
    "seen", [make_member_view(SUSPECT), make_member_view(DEAD), make_member_view(DEAD, boot_id="boot0"), None]
)
def test_a_node_is_lost_only_if_gossip_and_peer_channel_agree(seen: MemberView | None) -> None:
    assert decide_status(NodeStatus.READY, seen, silent_s=2.0) is NodeStatus.LOST
    assert decide_status(NodeStatus.READY, seen, silent_s=1.9) is None
    assert decide_status(NodeStatus.READY, seen, silent_s=None) is None
    assert decide_status(NodeStatus.READY, make_member_view(ALIVE), silent_s=60.0) is None


def test_an_announced_restart_moves_no_task_within_the_grace_period() -> None:
    gone = make_member_view(DEAD, restarting=True)
    assert decide_status(NodeStatus.READY, make_member_view(ALIVE, restarting=True)) is NodeStatus.RESTARTING
    assert decide_status(NodeStatus.READY, gone, silent_s=9.0) is NodeStatus.RESTARTING
    assert decide_status(NodeStatus.RESTARTING, gone, silent_s=59.0, in_status_s=59.0) is None
    assert decide_status(NodeStatus.RESTARTING, gone, silent_s=60.0, in_status_s=60.0) is NodeStatus.LOST
    assert decide_status(NodeStatus.RESTARTING, gone, silent_s=0.1, in_status_s=60.0) is None


def test_the_announcement_of_an_earlier_run_is_ignored() -> None:
    assert decide_status(NodeStatus.READY, make_member_view(ALIVE, boot_id="boot0", restarting=True)) is None
    assert decide_status(NodeStatus.READY, make_member_view(LEFT, boot_id="boot0")) is None


@pytest.mark.parametrize("status", [NodeStatus.LOST, NodeStatus.RESTARTING])
def test_a_node_is_back_if_the_same_run_is_alive_and_responds(status: NodeStatus) -> None:
    assert decide_status(status, make_member_view(ALIVE), answers=True) is NodeStatus.READY
    assert decide_status(status, make_member_view(ALIVE), answers=False) is None
    assert decide_status(status, make_member_view(SUSPECT), answers=True) is None
    assert decide_status(status, make_member_view(ALIVE, restarting=True), answers=True) is None
    # Another run is made ready by its own StartNode, which also says what the node is now.
    assert decide_status(status, make_member_view(ALIVE, boot_id="boot2"), answers=True) is None


def test_a_node_that_announces_its_leave_has_left() -> None:
    assert decide_status(NodeStatus.READY, make_member_view(LEFT)) is NodeStatus.LEFT
    assert decide_status(NodeStatus.READY, make_member_view(LEFT, restarting=True)) is NodeStatus.RESTARTING


@pytest.mark.parametrize("status", [NodeStatus.JOINING, NodeStatus.LEFT])
def test_joining_and_left_nodes_keep_their_status(status: NodeStatus) -> None:
    for seen in (make_member_view(ALIVE), make_member_view(DEAD), make_member_view(LEFT), None):
        assert decide_status(status, seen, silent_s=99.0, answers=True, in_status_s=99.0) is None


class TestObserver:
    def test_only_suspected_nodes_are_pinged(self) -> None:
        observer = NodeObserver("n0", CONFIG)
        nodes = [make_node(NodeStatus.READY, "n0"), make_node(NodeStatus.READY)]
        assert observer.update_and_list_suspects(nodes, {"n1": make_member_view(ALIVE)}, 0.0) == frozenset()
        assert observer.update_and_list_suspects(nodes, {"n1": make_member_view(SUSPECT)}, 1.0) == {"n1"}

    def test_silence_counts_from_the_first_ping_and_from_each_answer(self) -> None:
        observer = NodeObserver("n0", CONFIG)
        observer.update_and_list_suspects([make_node(NodeStatus.READY)], {"n1": make_member_view(SUSPECT)}, 10.0)
        assert observer.collect_liveness_evidence(11.5)["n1"].silent_s == 1.5
        observer.record_ping_response("n1", 12.0)
        found = observer.collect_liveness_evidence(12.5)["n1"]
        assert (found.silent_s, found.answers) == (0.5, True)
        observer.record_ping_failure("n1")
        found = observer.collect_liveness_evidence(13.0)["n1"]
        assert (found.silent_s, found.answers) == (1.0, False)

    def test_silence_during_a_restart_does_not_count_against_the_new_run(self) -> None:
        """Gossip may suspect the node again right after its start, because of old messages that are still spreading."""
        observer = NodeObserver("n0", CONFIG)
        observer.update_and_list_suspects(
            [make_node(NodeStatus.RESTARTING)], {"n1": make_member_view(DEAD, restarting=True)}, 10.0
        )
        observer.update_and_list_suspects([make_node(NodeStatus.READY)], {"n1": make_member_view(SUSPECT)}, 15.0)
        assert observer.collect_liveness_evidence(15.5)["n1"].silent_s == 0.5
        observer.update_and_list_suspects(
            [replace(make_node(NodeStatus.READY), boot_id="boot2")], {"n1": make_member_view(SUSPECT)}, 16.0
        )
        assert observer.collect_liveness_evidence(16.5)["n1"].silent_s == 0.5

    def test_silence_from_an_earlier_suspicion_does_not_count(self) -> None:
        observer = NodeObserver("n0", CONFIG)
        observer.update_and_list_suspects([make_node(NodeStatus.READY)], {"n1": make_member_view(SUSPECT)}, 10.0)
        observer.update_and_list_suspects([make_node(NodeStatus.READY)], {"n1": make_member_view(ALIVE)}, 11.0)
        observer.record_ping_response("n1", 11.1)
        observer.update_and_list_suspects([make_node(NodeStatus.READY)], {"n1": make_member_view(SUSPECT)}, 20.0)
        assert observer.collect_liveness_evidence(20.0)["n1"].silent_s == 0.0

    def test_a_new_leader_gives_gossip_time_to_find_all_nodes(self) -> None:
        observer = NodeObserver("n0", CONFIG)
        assert observer.update_and_list_suspects([make_node(NodeStatus.READY)], {}, 100.0) == frozenset()
        assert CONFIG.unheard_grace_s + 100.0 in observer.list_status_deadlines_s()
        assert observer.update_and_list_suspects([make_node(NodeStatus.READY)], {}, 110.0) == {"n1"}

    def test_time_in_a_status_is_measured_by_the_leaders_clock(self) -> None:
        observer = NodeObserver("n0", CONFIG)
        observer.update_and_list_suspects([make_node(NodeStatus.RESTARTING)], {}, 100.0)
        observer.update_and_list_suspects([make_node(NodeStatus.RESTARTING)], {}, 130.0)
        assert observer.collect_liveness_evidence(131.0)["n1"].in_status_s == 31.0
        assert 160.0 in observer.list_status_deadlines_s()
        observer.update_and_list_suspects([make_node(NodeStatus.LOST)], {}, 161.0)
        assert observer.collect_liveness_evidence(161.0)["n1"].in_status_s == 0.0

    def test_a_lost_node_that_is_alive_in_gossip_is_pinged(self) -> None:
        observer = NodeObserver("n0", CONFIG)
        assert (
            observer.update_and_list_suspects([make_node(NodeStatus.LOST)], {"n1": make_member_view(DEAD)}, 0.0)
            == frozenset()
        )
        assert observer.update_and_list_suspects(
            [make_node(NodeStatus.LOST)], {"n1": make_member_view(ALIVE)}, 1.0
        ) == {"n1"}
        assert not observer.collect_liveness_evidence(1.0)["n1"].answers


@pytest.mark.parametrize("name", ["lost_after_s", "settle_s", "retry_pause_s"])
def test_invalid_settings_are_reported(name: str) -> None:
    CONFIG.validate()
    with pytest.raises(ValueError, match=name):
        OrchestratorConfig(**{name: 0.0}).validate()


def test_there_is_time_for_two_pings_before_a_node_is_lost() -> None:
    for lost_after_s in (0.5, 2.0):
        config = OrchestratorConfig(lost_after_s=lost_after_s)
        config.validate()
        assert config.ping_timeout_s + config.ping_interval_s < lost_after_s
