"""Tests the effects and refusals of each deployment command."""

from typing import Any

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.apply.deployment import MAX_PENDING_DEPLOYMENTS
from consensus.log.feature_levels import CHECKED_PENDING_DEPLOYMENTS, LEVEL
from consensus.model.app import App, Standby
from consensus.model.app_spec import Port
from consensus.model.autoscale import Autoscale
from consensus.model.deployment import Change, Deployment, DeploymentAction, DeploymentStatus
from consensus.model.event import EventType
from consensus.model.mounts import VolumeMount
from consensus.model.task import TaskState, TaskStatus
from consensus.model.update_strategy import ABTesting, BlueGreen, RollingUpdate, Strategy, Variant
from consensus.outcomes import Done, Recorded, Refusal, RefusalCode
from tests.consensus.making import Feed, running, spec


def get_deployment_id(outcome: Any) -> str:
    assert isinstance(outcome, Recorded), outcome
    return outcome.deployment_id


def feed_with(replicas: int = 4, **more: Any) -> Feed:
    feed = Feed()
    feed.accepted(c.DeployApp(spec("web", replicas, **more)))
    return feed


def begin(feed: Feed, strategy: Strategy, **change: Any) -> str:
    return get_deployment_id(
        feed(c.CreateDeployment("web", Change(**{"image": "new", **change}), strategy, execute=True))
    )


def get_deployment(feed: Feed, deployment_id: str) -> Deployment:
    return feed.state.deployments[deployment_id]


def advance_deployment(feed: Feed, deployment_id: str, *moves: DeploymentAction) -> None:
    for one in moves:
        feed.accepted(c.AdvanceDeployment(deployment_id, get_deployment(feed, deployment_id).version, one))


def list_event_kinds(feed: Feed) -> list[str]:
    events = feed.fsm.events.read_after(feed.fsm.events.position_before_oldest)
    assert isinstance(events, list)
    return [event.type for event in events if event.type.startswith("deployment_")]


def test_the_oldest_unexecuted_deployment_is_dropped_for_newer_ones() -> None:
    """Otherwise such deployments would accumulate."""
    feed = feed_with()
    feed.accepted(c.DeployApp(spec("other")))
    other = get_deployment_id(feed(c.CreateDeployment("other", Change(image="new"))))
    first, *rest = (
        get_deployment_id(feed(c.CreateDeployment("web", Change(image="new"))))
        for _ in range(MAX_PENDING_DEPLOYMENTS + 1)
    )
    assert get_deployment(feed, first).status is DeploymentStatus.ROLLED_BACK
    assert get_deployment(feed, first).message == "never executed, and 20 newer ones wait"
    assert {get_deployment(feed, waiting).status for waiting in (other, *rest)} == {DeploymentStatus.PENDING}
    assert list_event_kinds(feed) == ["deployment_rolled_back"]
    refused = feed(c.ExecuteDeployment(first))
    assert isinstance(refused, Refusal)
    assert refused.message.endswith("is rolled_back: never executed, and 20 newer ones wait")
    # A running deployment does not count against the limit of waiting ones.
    begin(feed, RollingUpdate())
    assert {get_deployment(feed, waiting).status for waiting in (other, *rest)} == {DeploymentStatus.PENDING}


def test_waiting_deployments_do_not_evict_finished_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that waits for a deployment's end must still find the deployment after it has ended."""
    monkeypatch.setattr("consensus.apply.draft.MAX_FINISHED_DEPLOYMENTS", 2)
    feed = feed_with()
    waiting = [get_deployment_id(feed(c.CreateDeployment("web", Change(image="new")))) for _ in range(6)]
    for deployment_id in waiting[:3]:
        feed.accepted(c.RollbackDeployment(deployment_id))
    assert sorted(feed.state.deployments) == sorted(waiting[1:])


def test_a_deployment_changes_the_app_only_when_it_is_executed() -> None:
    feed = feed_with()
    deployment_id = get_deployment_id(feed(c.CreateDeployment("web", Change(image="new", replicas=6))))
    assert get_deployment(feed, deployment_id).status is DeploymentStatus.PENDING
    assert not feed.state.apps["web"].rollout
    feed.accepted(c.ExecuteDeployment(deployment_id))
    app, deployment = feed.state.apps["web"], get_deployment(feed, deployment_id)
    assert (app.rollout, app.spec.image) == (deployment_id, "busybox")
    assert (deployment.status, deployment.step, deployment.total_steps) == (DeploymentStatus.IN_PROGRESS, 1, 4)
    again = feed(c.ExecuteDeployment(deployment_id))
    assert isinstance(again, Refusal)
    assert again.code is RefusalCode.CONFLICT


def test_unknown_deployments_are_not_found_and_running_ones_conflict() -> None:
    feed = feed_with()
    for command in (
        c.CreateDeployment("none", Change()),
        c.ExecuteDeployment("none"),
        c.RollbackDeployment("none"),
        c.PromoteDeployment("none"),
    ):
        outcome = feed(command)
        assert isinstance(outcome, Refusal)
        assert outcome.code is RefusalCode.NOT_FOUND
    first = begin(feed, RollingUpdate())
    second = get_deployment_id(feed(c.CreateDeployment("web", Change(image="newer"))))
    outcome = feed(c.ExecuteDeployment(second))
    assert isinstance(outcome, Refusal)
    assert (outcome.code, first in outcome.message) == (RefusalCode.CONFLICT, True)
    assert len(feed.state.deployments) == 2
    outcome = feed(c.CreateDeployment("web", Change(image="newer"), execute=True))
    assert isinstance(outcome, Refusal)
    assert len(feed.state.deployments) == 2


def test_advancing_an_outdated_version_is_refused() -> None:
    feed = feed_with()
    deployment_id = begin(feed, RollingUpdate())
    old = get_deployment(feed, deployment_id).version
    advance_deployment(feed, deployment_id, DeploymentAction.STEP)
    assert isinstance(feed(c.AdvanceDeployment(deployment_id, old, DeploymentAction.STEP)), Refusal)
    assert get_deployment(feed, deployment_id).step == 2


def test_a_deployment_and_its_rollback_emit_events_and_update_the_history() -> None:
    feed = feed_with()
    deployment_id = begin(feed, RollingUpdate(max_surge=2), environment={"A": "1"}, labels={"l": "x"}, replicas=5)
    advance_deployment(feed, deployment_id, DeploymentAction.STEP, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    app = feed.state.apps["web"]
    assert (app.spec.image, app.spec.env, app.spec.labels, app.spec.replicas) == ("new", {"A": "1"}, {"l": "x"}, 5)
    assert [entry.number for entry in app.history] == [1, 2]
    assert not feed.state.changing_apps
    started, *steps, completed = list_event_kinds(feed)
    assert (started, completed) == (EventType.DEPLOYMENT_STARTED, EventType.DEPLOYMENT_COMPLETED)
    assert steps == [EventType.DEPLOYMENT_STEP] * 3
    feed.accepted(c.RollbackDeployment(deployment_id))
    app = feed.state.apps["web"]
    assert (app.spec.image, app.spec.replicas, app.rollout) == ("busybox", 4, deployment_id)
    advance_deployment(feed, deployment_id, DeploymentAction.ROLLED_BACK)
    assert get_deployment(feed, deployment_id).status is DeploymentStatus.ROLLED_BACK
    assert [entry.number for entry in feed.state.apps["web"].history] == [1, 2, 3]
    assert isinstance(feed(c.RollbackDeployment(deployment_id)), Refusal)


@pytest.mark.parametrize(("level", "accepted"), [(2, False), (LEVEL, True)])
def test_a_rollback_that_has_begun_does_not_begin_again(level: int, accepted: bool) -> None:
    feed = Feed(level=level)
    feed.accepted(c.DeployApp(spec("web")))
    deployment_id = begin(feed, RollingUpdate())
    advance_deployment(feed, deployment_id, DeploymentAction.FAIL)
    failed = get_deployment(feed, deployment_id)
    assert failed.status is DeploymentStatus.ROLLING_BACK
    assert isinstance(feed(c.RollbackDeployment(deployment_id)), Done if accepted else Refusal)
    assert get_deployment(feed, deployment_id) == failed


def test_specs_are_kept_exactly_as_long_as_their_history_entries() -> None:
    feed = feed_with(0)
    for number in range(30):
        deployment_id = begin(feed, RollingUpdate(), image=f"v{number}")
        advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    app = feed.state.apps["web"]
    assert [entry.number for entry in app.history] == list(range(12, 32))
    assert {revision for _, revision in feed.state.specs} == {entry.revision for entry in app.history}
    feed.accepted(c.DeleteApp("web"))
    assert not feed.state.specs


def test_a_failed_deployment_leaves_no_spec_behind() -> None:
    feed = feed_with()
    deployment_id = begin(feed, ABTesting(variants=[Variant(image=i, percentage=30) for i in "abc"]))
    assert len(feed.state.specs) == 4
    advance_deployment(feed, deployment_id, DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK)
    assert len(feed.state.specs) == 1
    assert list_event_kinds(feed)[-2:] == [EventType.DEPLOYMENT_FAILED, EventType.DEPLOYMENT_ROLLED_BACK]


def test_blue_green_starts_a_standby_set_and_switches_in_one_log_entry() -> None:
    feed = feed_with()
    deployment_id = begin(feed, BlueGreen(keep_old="10s"))
    app = feed.state.apps["web"]
    assert app.standby is not None
    assert (app.standby.revision, app.standby.replicas) == (get_deployment(feed, deployment_id).new_revision, 4)
    old = app.revision
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE)
    app = feed.state.apps["web"]
    assert app.spec.image == "new"
    assert app.standby is not None
    assert app.standby.revision == old
    advance_deployment(feed, deployment_id, DeploymentAction.COMPLETE)
    feed.accepted(c.EndStandby("web", old))
    assert not feed.state.changing_apps


def blue_green(level: int = LEVEL) -> tuple[Feed, App]:
    """An app whose old replicas stand by for 10 s, and the app before its deployment."""
    feed = Feed(level=level)
    feed.accepted(c.DeployApp(spec("web", 4)))
    before = feed.state.apps["web"]
    advance_deployment(
        feed, begin(feed, BlueGreen(keep_old="10s")), DeploymentAction.PROMOTE, DeploymentAction.COMPLETE
    )
    return feed, before


def test_a_rollback_to_standby_replicas_creates_no_new_ones() -> None:
    feed, before = blue_green()
    feed.accepted(c.ScaleApp("web", 6))
    after = feed.state.apps["web"]
    wanted = replace(before.spec, replicas=6)
    back = begin(feed, BlueGreen(), image=None, spec=wanted)
    assert get_deployment(feed, back).new_revision == before.revision
    assert feed.state.apps["web"].standby == Standby(before.revision, 6), "without an end"
    # The leader has decided it a moment ago.
    feed.accepted(c.EndStandby("web", before.revision))
    assert feed.state.apps["web"].standby == Standby(before.revision, 6)
    advance_deployment(feed, back, DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    app = feed.state.apps["web"]
    assert (app.spec, app.revision) == (wanted, before.revision)
    assert app.standby is not None
    assert app.standby.revision == after.revision
    assert [entry.revision for entry in app.history] == [before.revision, after.revision, before.revision]


def test_failed_standby_replicas_are_replaced_and_earlier_restarts_are_ignored() -> None:
    feed = Feed()
    feed.add_nodes(1)
    feed.accepted(c.DeployApp(spec("web", 3)))
    fine, restarted, broken = (task.id for task in feed.tasks())
    feed.accepted(c.PlaceTasks([c.Placement(task.id, "n1") for task in feed.tasks()]))
    feed.report(running(), fine)
    feed.report(running(restart_count=1), restarted)
    feed.report(TaskStatus(state=TaskState.FAILED), broken)
    before = feed.state.apps["web"]
    advance_deployment(feed, begin(feed, BlueGreen(keep_old="1h")), DeploymentAction.PROMOTE, DeploymentAction.COMPLETE)
    back = begin(feed, BlueGreen(), image=None, spec=before.spec)
    assert get_deployment(feed, back).forgiven == 1
    assert {task.id for task in feed.tasks() if task.wanted} == {fine, restarted}


@pytest.mark.parametrize(
    ("level", "strategy", "image", "late_s"),
    [
        (LEVEL, BlueGreen(), "third", 0.0),
        (LEVEL, RollingUpdate(), "busybox", 0.0),
        (LEVEL, BlueGreen(), "busybox", 10.0),
        (2, BlueGreen(), "busybox", 0.0),
    ],
)
def test_other_deployments_end_the_standby(level: int, strategy: Strategy, image: str, late_s: float) -> None:
    feed, before = blue_green(level)
    change = Change(spec=replace(before.spec, image=image))
    now_s = feed.state.apps["web"].updated_at_s + 1 + late_s
    deployment = get_deployment(
        feed, get_deployment_id(feed(c.CreateDeployment("web", change, strategy, execute=True), time_s=now_s))
    )
    assert deployment.new_revision not in (before.revision, feed.state.apps["web"].revision)


def test_an_update_cannot_publish_the_port_of_another_app() -> None:
    feed = feed_with()
    feed.accepted(c.DeployApp(spec("api", 1, ports=[Port(80, 8080)])))
    outcome = feed(c.CreateDeployment("web", Change(spec=spec("web", 1, ports=[Port(80, 8080)])), execute=True))
    assert isinstance(outcome, Refusal)
    assert "8080" in outcome.message


def test_a_recorded_deployment_applies_to_the_app_as_it_is_at_execution() -> None:
    """Replicas and image that the deployment does not change come from the current app, not from the recorded one."""
    feed = feed_with(3)
    deployment_id = get_deployment_id(feed(c.CreateDeployment("web", Change(environment={"A": "1"}))))
    feed.accepted(c.ScaleApp("web", 7))
    advance_deployment(
        feed, begin(feed, RollingUpdate(), image="newer"), DeploymentAction.PROMOTE, DeploymentAction.COMPLETE
    )
    feed.accepted(c.ExecuteDeployment(deployment_id))
    advance_deployment(feed, deployment_id, DeploymentAction.PROMOTE)
    deployment, app = get_deployment(feed, deployment_id), feed.state.apps["web"]
    assert (app.spec.replicas, app.spec.image, app.spec.env) == (7, "newer", {"A": "1"})
    assert (deployment.replicas, deployment.image) == (7, "newer")


def test_manual_promotions_and_rollbacks_emit_events() -> None:
    feed = feed_with()
    deployment_id = begin(feed, RollingUpdate(on_failure="pause"))
    advance_deployment(feed, deployment_id, DeploymentAction.FAIL)
    feed.accepted(c.PromoteDeployment(deployment_id))
    assert list_event_kinds(feed)[-2:] == [EventType.DEPLOYMENT_FAILED, EventType.DEPLOYMENT_STEP]
    feed.accepted(c.RollbackDeployment(deployment_id))
    advance_deployment(feed, deployment_id, DeploymentAction.ROLLED_BACK)
    assert list_event_kinds(feed)[-2:] == [EventType.DEPLOYMENT_STEP, EventType.DEPLOYMENT_ROLLED_BACK]


def test_deleting_the_app_ends_its_deployment() -> None:
    feed = feed_with()
    deployment_id = begin(feed, RollingUpdate())
    feed.accepted(c.DeleteApp("web"))
    assert list_event_kinds(feed)[-1] == EventType.DEPLOYMENT_FAILED
    assert get_deployment(feed, deployment_id).status is DeploymentStatus.FAILED
    assert not feed.state.changing_apps
    assert not feed.state.specs


def test_settings_that_do_not_affect_containers_have_a_revision_and_survive_a_rollback() -> None:
    """The history must show them, later updates must keep them, and rolling back a later update must restore them."""
    feed = feed_with()
    app = feed.state.apps["web"]
    first, scaled = app.revision, spec("web", 4, autoscale=Autoscale(min=2, max=6, cpu_target=50))
    settled = begin(feed, RollingUpdate(), image=None, spec=scaled)
    advance_deployment(feed, settled, DeploymentAction.COMPLETE)
    app = feed.state.apps["web"]
    assert (app.revision, app.spec.autoscale) == (first, scaled.autoscale)
    assert [(entry.number, feed.state.specs["web", entry.revision].autoscale) for entry in app.history] == [
        (1, None),
        (2, scaled.autoscale),
    ]
    assert not any(feed.state.is_outdated(task) for task in feed.tasks())

    bad = begin(feed, RollingUpdate(), image="bad")
    advance_deployment(feed, bad, DeploymentAction.PROMOTE, DeploymentAction.FAIL, DeploymentAction.ROLLED_BACK)
    app = feed.state.apps["web"]
    assert (app.spec.image, app.spec.autoscale) == ("busybox", scaled.autoscale)

    outcome = feed(c.RollbackDeployment(settled))
    assert isinstance(outcome, Done), outcome
    app = feed.state.apps["web"]
    assert (app.revision, app.spec.autoscale) == (first, None)
    assert not any(feed.state.is_outdated(task) for task in feed.tasks())


def test_a_conflict_with_a_paused_deployment_says_how_to_end_it() -> None:
    feed = feed_with()
    first = begin(feed, RollingUpdate(on_failure="pause"))
    advance_deployment(feed, first, DeploymentAction.FAIL)
    outcome = feed(c.CreateDeployment("web", Change(image="newer"), execute=True))
    assert isinstance(outcome, Refusal)
    assert "is paused; promote it or roll it back" in outcome.message


@pytest.mark.parametrize("level", [CHECKED_PENDING_DEPLOYMENTS - 1, LEVEL])
def test_a_deployment_that_cannot_be_executed_is_refused_only_from_its_feature_level(level: int) -> None:
    feed = Feed(level=level)
    feed.accepted(c.DeployApp(spec("web", 1, volumes=[VolumeMount("data", "/data")])))
    refusal = feed(c.CreateDeployment("web", Change(image="new"), BlueGreen(), execute=True))
    assert isinstance(refusal, Refusal)
    outcome = feed(c.CreateDeployment("web", Change(image="new"), BlueGreen()))
    if level < CHECKED_PENDING_DEPLOYMENTS:
        outcome = feed(c.ExecuteDeployment(get_deployment_id(outcome)))
    assert outcome == refusal
