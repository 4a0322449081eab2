"""Tests feature levels: nodes propose only commands that all nodes support, and stop at unsupported entries."""

from functools import cache

import msgspec
import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.commands.base import Command
from consensus.log import feature_levels
from consensus.log.entry import CommandId, Entry, encode
from consensus.model.deployment import Change
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.health_check import HealthCheck
from consensus.model.http_route import HttpRoute
from consensus.model.job import JobSpec
from consensus.model.overlay_network import Network
from consensus.model.service import ServicePort
from consensus.model.task import TaskStatus
from consensus.model.update_strategy import ABTesting, Variant
from consensus.outcomes import Done, Refusal
from consensus.replica.proposer import ClusterProposer, NotAccepted
from consensus.replica.state_machine import StateMachine
from hivemind.orchestrator.nodes.feature_level import plan_feature_level_raise
from tests.consensus.making import ADMIN, CLUSTER, Feed, facts, spec

ROTATE = c.RotateTokenKey(b"key", 0.0)


@pytest.fixture
def newer_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a version that adds `RotateTokenKey` and the `message` of task statuses at level 2."""
    monkeypatch.setattr(feature_levels, "LEVEL", 2)
    monkeypatch.setattr(feature_levels, "COMMANDS_SINCE", {c.RotateTokenKey: 2})
    monkeypatch.setattr(feature_levels, "FIELDS_SINCE", {(TaskStatus, "message"): 2})
    monkeypatch.setattr(
        feature_levels, "_find_level_relevant_fields", cache(feature_levels._find_level_relevant_fields.__wrapped__)
    )


def start_node(feed: Feed, number: int, level: int) -> object:
    own_facts = replace(facts(number), feature_level=level)
    if f"n{number}" not in feed.state.nodes and isinstance(
        refusal := feed(c.AddNode(f"n{number}", own_facts)), Refusal
    ):
        return refusal
    return feed(c.StartNode(f"n{number}", "b", own_facts))


def make_level_one_cluster() -> Feed:
    return Feed(level=1)


@pytest.mark.usefixtures("newer_version")
def test_a_command_needs_the_level_of_its_newest_part() -> None:
    assert feature_levels.compute_required_feature_level(c.DeployApp(spec("web"))) == 1
    assert feature_levels.compute_required_feature_level(ROTATE) == 2
    assert feature_levels.compute_required_feature_level(c.Batch([c.DeployApp(spec("web")), ROTATE])) == 2
    for message, level in (("", 1), ("died", 2)):
        report = c.TaskReport("web.1.a", TaskStatus(message=message))
        assert feature_levels.compute_required_feature_level(c.ReportTasks("n1", [report], [])) == level


def test_fields_with_default_values_need_no_level() -> None:
    """Also lists, whose default is a new object for each struct."""
    hooks = Hooks(pre=Hook(command="true", image="migrate:1"))
    test = ABTesting(variants=[Variant(image="web:2", percentage=50)], hooks=hooks)
    plain = [c.DeployApp(spec("web")), c.CreateJob(JobSpec(name="job", image="job:1"))]
    plain.append(c.CreateDeployment("web", Change(image="web:2"), test))
    assert [feature_levels.compute_required_feature_level(command) for command in plain] == [1, 1, 1]
    assert feature_levels.compute_required_feature_level(c.DeployApp(spec("web", image_architectures=["amd64"]))) == 2


def test_a_value_needs_the_level_that_introduced_its_type_for_the_field() -> None:
    for command, level in (("true", 1), (["true"], 3)):
        assert (
            feature_levels.compute_required_feature_level(
                c.DeployApp(spec("web", health_check=HealthCheck(command=command)))
            )
            == level
        )
    for port, level in ((80, 1), ("http", 3)):
        assert (
            feature_levels.compute_required_feature_level(c.UpdateService(name="web", ports=[ServicePort(80, port)]))
            == level
        )


def test_the_level_is_raised_once_all_nodes_support_it_and_never_lowered() -> None:
    feed = make_level_one_cluster()
    start_node(feed, 1, 2)
    start_node(feed, 2, 1)
    assert plan_feature_level_raise(feed.state) == []
    assert isinstance(feed(c.RaiseFeatureLevel(2)), Refusal)
    start_node(feed, 2, 2)
    feed.accepted(*plan_feature_level_raise(feed.state))
    assert (feed.state.feature_level, plan_feature_level_raise(feed.state)) == (2, [])
    assert feed(c.RaiseFeatureLevel(1)) == Done()
    assert feed.state.feature_level == 2


def test_a_node_with_a_lower_feature_level_cannot_join() -> None:
    feed = make_level_one_cluster()
    start_node(feed, 1, 2)
    feed.accepted(c.RaiseFeatureLevel(2))
    refusal = start_node(feed, 2, 1)
    assert isinstance(refusal, Refusal)
    assert refusal.message == "node 'n2' knows feature level 1, the cluster is at 2: upgrade it"
    again = feed(c.StartNode("n1", "b2", facts(1, feature_level=1)))
    assert isinstance(again, Refusal)


@pytest.mark.usefixtures("newer_version")
async def test_commands_above_the_clusters_level_are_not_proposed() -> None:
    fsm = StateMachine()

    async def submit(pieces: list[bytes], timeout_s: float) -> None:
        raise NotAccepted("it was proposed", ambiguous=False)

    proposer = ClusterProposer(fsm, submit, session="s", leader_wait_s=0)
    committed = await proposer.propose(ROTATE)
    assert isinstance(committed.outcome, Refusal)
    assert committed.outcome.message == (
        "this needs feature level 2, the cluster is at 1 until all of its nodes are upgraded"
    )


def make_entry(number: int, command: Command, level: int) -> bytes:
    made = Entry(id=CommandId("s", number), time_s=1.0, command=command, level=level)
    (data,) = encode(made)
    return data


@pytest.mark.usefixtures("newer_version")
def test_an_entry_above_the_clusters_level_is_refused_on_every_node() -> None:
    fsm = StateMachine()
    outcome = fsm.apply(1, make_entry(1, ROTATE, 2))
    assert isinstance(outcome, Refusal)
    assert fsm.fault is None
    assert fsm.apply(2, make_entry(1, ROTATE, 2)) == outcome


def test_an_entry_of_a_newer_version_stops_the_state_machine_with_instructions() -> None:
    class Teleport(Command, frozen=True):
        """A command of a future version."""

        where: str

    fsm = StateMachine()
    fsm.apply(1, make_entry(1, Teleport("mars"), 99))
    assert fsm.fault is not None
    assert f"needs feature level 99, and this version knows {feature_levels.LEVEL}: upgrade this node" in fsm.fault
    assert fsm.index == 0


def test_an_unknown_command_with_a_supported_level_also_stops_the_state_machine() -> None:
    class Teleport(Command, frozen=True):
        """A command of a future version that was added without raising the level."""

        where: str

    fsm = StateMachine()
    fsm.apply(1, make_entry(1, Teleport("mars"), 1))
    assert fsm.fault is not None
    assert "Teleport" in fsm.fault


async def test_a_snapshot_of_a_newer_level_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    feed = make_level_one_cluster()
    start_node(feed, 1, 2)
    feed.accepted(c.RaiseFeatureLevel(2))
    data = feed.fsm.freeze()()
    monkeypatch.setattr(feature_levels, "LEVEL", 1)
    with pytest.raises(ValueError, match="the snapshot needs feature level 2, and this version knows 1: upgrade"):
        StateMachine().restore(data)
    monkeypatch.undo()
    restored = StateMachine()
    restored.restore(data)
    assert restored.state.feature_level == 2


def test_entries_of_level_one_are_encoded_without_a_level() -> None:
    assert msgspec.msgpack.decode(make_entry(1, ROTATE, 1)[1:]).get("level") is None


def test_the_first_command_may_use_the_level_that_it_sets() -> None:
    """FoundCluster sets the cluster's feature level, so no level exists before it."""
    founding = c.FoundCluster(replace(CLUSTER, network=Network(service_range="10.9.0.0/16")), ADMIN)
    assert feature_levels.compute_required_feature_level(founding) == 1
    feed = Feed(StateMachine())
    feed.accepted(founding, c.CreateService(name="web"))
    assert feed.state.services["web"].virtual_ip.startswith("10.9.")


def test_older_nodes_get_no_new_route_field_that_only_has_its_default() -> None:
    plain = HttpRoute(domain="shop.example.com")
    new = [name for (kind, name), level in feature_levels.FIELDS_SINCE.items() if kind is HttpRoute and level >= 6]
    text = msgspec.json.encode({name: getattr(plain, name) for name in ("domain", *new)})
    assert msgspec.msgpack.encode(msgspec.json.decode(text, type=HttpRoute)) == msgspec.msgpack.encode(plain)
