"""Tests autoscaling: Kubernetes' rule (horizontal pod autoscaler, "Algorithm details") and Hivemind's additions."""

import math
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus import commands as c
from consensus.model.app_spec import AppSpec
from consensus.model.autoscale import Autoscale
from consensus.model.deployment import Change
from consensus.model.event import EventType
from consensus.model.task import Task
from consensus.outcomes import Refusal, RefusalCode
from consensus.replica.event_history import EventGap
from hivemind.orchestrator.apps import deployment_transitions
from hivemind.orchestrator.apps.autoscaling import (
    Autoscaler,
    ReplicaCountRecommendation,
    apply_stabilisation_windows,
    compute_desired_replicas,
)
from hivemind.orchestrator.apps.cpu_use import MAX_READING_AGE_S, CpuUsageHistory
from hivemind.orchestrator.placing import placement
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from runtime.engine.base import CpuTime
from tests.consensus.making import Feed, running, spec

RULE = Autoscale(min=1, max=1000, cpu_target=50)
TARGET = 0.5
replicas = st.integers(1, 200)
cores = st.floats(0, 400)


@given(replicas, cores)
def test_fully_measured_apps_follow_the_kubernetes_formula(count: int, used: float) -> None:
    ratio = used / (TARGET * count)
    wanted = count if abs(ratio - 1) <= 0.1 else math.ceil(count * ratio - 1e-6)
    assert compute_desired_replicas(RULE, TARGET, count, count, used) == max(
        1, min(1000, wanted, max(2 * count, count + 4))
    )


@given(replicas, st.integers(0, 200), cores)
def test_missing_measurements_do_not_change_the_replica_count(count: int, measured: int, used: float) -> None:
    """For any use from 0 to the target, the number is not further off than with all measurements."""
    measured = min(measured, count)
    found = compute_desired_replicas(RULE, TARGET, count, measured, used)
    missing = count - measured
    if found > count:
        assert used > TARGET * count
        assert found <= math.ceil(used / TARGET)
    if found < count:
        assert used + missing * TARGET < TARGET * count
        assert found >= missing


@given(replicas, cores, cores)
def test_higher_usage_never_means_fewer_replicas(count: int, one: float, more: float) -> None:
    low, high = sorted((one, one + more))
    assert compute_desired_replicas(RULE, TARGET, count, count, low) <= compute_desired_replicas(
        RULE, TARGET, count, count, high
    )


@given(replicas, cores)
def test_the_replica_count_settles_under_steady_load(count: int, used: float) -> None:
    """The number stops changing, and each replica is near its target then."""
    for _ in range(12):
        count = compute_desired_replicas(RULE, TARGET, count, count, used)
    assert compute_desired_replicas(RULE, TARGET, count, count, used) == count
    assert used <= TARGET * count * 1.1 + 1e-9 or count == 1000
    assert used > TARGET * (count - 1) * 0.9 - 1e-9 or count == 1


@given(st.integers(1, 20), st.integers(0, 20), replicas, cores)
def test_the_replica_count_stays_within_its_bounds(low: int, more: int, count: int, used: float) -> None:
    rule = Autoscale(min=low, max=low + more, cpu_target=50)
    assert low <= compute_desired_replicas(rule, TARGET, count, count, used) <= low + more


@pytest.mark.slow
@given(
    st.lists(st.tuples(st.floats(0, 600), st.integers(1, 50)), min_size=1, max_size=20),
    st.integers(1, 50),
    st.floats(0, 300),
    st.floats(0, 300),
)
def test_the_replica_count_changes_only_as_far_as_all_recommendations_in_the_window_allow(
    recommended: list[tuple[float, int]], count: int, up_s: float, down_s: float
) -> None:
    history = [ReplicaCountRecommendation(at_s, number) for at_s, number in sorted(recommended)]
    now_s = history[-1].at_s
    rule = Autoscale(min=1, max=50, cpu_target=50, up_window=up_s, down_window=down_s)
    found = apply_stabilisation_windows(history, count, rule, now_s)
    in_up = [call.replicas for call in history if call.at_s > now_s - up_s] or [history[-1].replicas]
    in_down = [call.replicas for call in history if call.at_s > now_s - down_s] or [history[-1].replicas]
    if found > count:
        assert found <= min(in_up)
    if found < count:
        assert found >= max(in_down)


# -- readings


def test_usage_is_averaged_over_the_window_and_dropped_when_stale() -> None:
    use = CpuUsageHistory()
    for second in range(40):
        # Idle for 20 s, then one core.
        use.add_readings({"a": CpuTime(1e9 + second, max(0.0, second - 20.0))}, float(second))
    assert use.compute_cores_by_task(["a", "b"], 39.0) == {"a": pytest.approx(1.0)}
    assert use.compute_cores_by_task(["a"], 39.0 + MAX_READING_AGE_S + 1) == {}
    use.add_readings({"a": CpuTime(1e9 + 41, 0.5)}, 41.0)
    assert use.compute_cores_by_task(["a"], 41.0) == {}, "started again, it counts from nothing"
    use.add_readings({"a": CpuTime(1e9 + 43, 1.5)}, 43.0)
    assert use.compute_cores_by_task(["a"], 43.0) == {"a": pytest.approx(0.5)}
    use.keep_only(set())
    assert use.compute_cores_by_task(["a"], 43.0) == {}


def test_work_that_moves_to_a_new_replica_does_not_count_twice() -> None:
    use = CpuUsageHistory()
    for second in range(13):
        times = {"old": CpuTime(float(second), second - max(0, second - 10) / 2)}
        if second >= 10:
            times["new"] = CpuTime(500.0 + second, (second - 10) / 2)
        use.add_readings(times, float(second))
    assert use.compute_cores_by_task(["old", "new"], 12.0) == {"old": pytest.approx(0.5), "new": pytest.approx(0.5)}


# -- the whole


class AutoscaledApp:
    """An app, and a leader that measures it every two seconds."""

    def __init__(self, **autoscale: object) -> None:
        self.feed = Feed()
        self.feed.add_nodes(3)
        self.feed.accepted(c.DeployApp(make_autoscaled_spec(**autoscale)))
        self.settle()
        self.now_s = 0.0
        self.used_s: dict[str, float] = {}
        self.elect()

    def elect(self) -> None:
        """Continue with a new leader."""
        self.autoscaling = Autoscaler()
        self.autoscaling.mark_apps_changed(["web"])

    @property
    def replicas(self) -> int:
        return self.feed.state.apps["web"].spec.replicas

    def settle(self) -> None:
        self.feed.accepted(*placement.plan(self.feed.state, NodeLoadAndCoordinates()))
        new = [task.id for task in self.tasks() if not task.serving]
        self.feed.report(running(), *new)

    def tasks(self) -> list[Task]:
        return [task for task in self.feed.tasks() if task.wanted]

    def run(self, seconds: float, total: float, *, measured: bool = True) -> list[int]:
        """Share `total` cores of work among the replicas. Returns the decided numbers of replicas."""
        decided = []
        for _ in range(int(seconds / 2)):
            self.now_s += 2
            tasks = self.tasks()
            for task in tasks:
                self.used_s[task.id] = self.used_s.get(task.id, 0.0) + 2 * total / len(tasks)
            if measured:
                readings = {task.id: CpuTime(self.now_s, self.used_s[task.id]) for task in tasks}
                self.autoscaling.use.add_readings(readings, self.now_s)
            self.autoscaling.record_recommendations(self.feed.state, self.now_s)
            for command in self.autoscaling.plan(self.feed.state, self.now_s):
                self.feed.accepted(command)
                assert not self.autoscaling.plan(self.feed.state, self.now_s)
                decided.append(command.replicas)
                self.settle()
        return decided


def make_autoscaled_spec(replicas: int = 2, **autoscale: object) -> AppSpec:
    rule = Autoscale(**{"min": 2, "max": 8, "cpu_target": 50, **autoscale})  # type: ignore[arg-type]
    return spec("web", replicas, cpu=0.1, autoscale=rule)


def test_apps_scale_up_at_once_and_down_after_the_window() -> None:
    watch = AutoscaledApp(down_window="60s")
    assert watch.run(60, 0.1) == []
    # 0.3 cores of work, 0.05 each is the target; the mean of the last readings rises over 15 s.
    decided = watch.run(40, 0.3)
    assert decided == sorted(decided)
    assert watch.replicas == 6
    assert watch.run(58, 0.1) == []
    watch.run(60, 0.1)
    assert watch.replicas == 2
    last = watch.feed.state.apps["web"].autoscaled
    assert last is not None
    assert (last.replicas, last.reason.endswith("the target is 0.05 each")) == (2, True)


def test_a_peak_shorter_than_the_window_changes_nothing() -> None:
    watch = AutoscaledApp(up_window="60s")
    watch.run(20, 0.1)
    assert watch.run(30, 0.4) == []
    assert watch.run(100, 0.1) == []
    watch.run(150, 0.4)
    assert watch.replicas == 8


def test_nothing_changes_without_measurements() -> None:
    """Not even after the window, because the last recommendation may no longer be valid."""
    watch = AutoscaledApp(up_window="40s", down_window="10s")
    watch.run(20, 0.1)
    watch.run(20, 0.4)
    assert watch.run(300, 0.4, measured=False) == []
    assert watch.replicas == 2


def test_a_new_leader_scales_down_only_after_a_whole_window() -> None:
    watch = AutoscaledApp(down_window="60s")
    watch.run(30, 0.3)
    assert watch.replicas == 6
    watch.run(50, 0.1)
    watch.elect()
    assert watch.run(60, 0.1) == []
    watch.run(20, 0.1)
    assert watch.replicas == 2


def test_a_replica_count_set_by_a_user_holds_for_a_whole_window() -> None:
    watch = AutoscaledApp(down_window="60s")
    watch.run(100, 0.1)
    watch.feed.accepted(c.ScaleApp("web", 7))
    watch.settle()
    assert watch.run(56, 0.1) == []
    watch.run(20, 0.1)
    assert watch.replicas == 2


def test_a_scale_out_of_bounds_is_refused_and_a_stale_decision_too() -> None:
    watch = AutoscaledApp()
    for number in (0, 1, 9):
        refusal = watch.feed(c.ScaleApp("web", number))
        assert isinstance(refusal, Refusal)
        assert refusal.code is RefusalCode.CONFLICT
        assert refusal.message == (f"replicas: expected 2 to 8, the bounds of autoscale of app 'web', got {number}")
    assert isinstance(watch.feed(c.CreateDeployment("web", Change(replicas=9))), Refusal)
    assert isinstance(watch.feed(c.ScaleApp("web", 4, "busy", previous=3)), Refusal)
    watch.feed.accepted(c.ScaleApp("web", 4, "busy", previous=2))
    events = watch.feed.fsm.events.read_after(watch.feed.fsm.events.position_before_oldest)
    assert not isinstance(events, EventGap)
    scaled = [event.data for event in events if event.type is EventType.APP_SCALED]
    assert [(data["previous_replicas"], data["replicas"], data["reason"]) for data in scaled] == [(2, 4, "busy")]


def test_an_update_keeps_the_autoscaled_replica_count_within_the_new_bounds() -> None:
    watch = AutoscaledApp()
    watch.run(40, 0.3)
    assert watch.replicas == 6
    tasks = [task.id for task in watch.tasks()]

    def update(replicas: int, **autoscale: object) -> None:
        change = Change(spec=make_autoscaled_spec(replicas, **autoscale))
        watch.feed.accepted(c.CreateDeployment("web", change, execute=True))
        state = watch.feed.state
        for _ in range(3):
            watch.feed.accepted(*deployment_transitions.plan_transitions(state, 1e6))
            state = watch.feed.state

    update(2, max=10)
    assert watch.replicas == 6
    assert [task.id for task in watch.tasks()] == tasks, "the rule is not the replicas' matter"
    update(2, max=4)
    assert watch.replicas == 4
    assert watch.feed.state.apps["web"].spec.autoscale == Autoscale(min=2, max=4, cpu_target=50)


def test_a_new_app_starts_within_its_bounds() -> None:
    feed = Feed()
    feed.accepted(c.DeployApp(make_autoscaled_spec(1)))
    assert (feed.state.apps["web"].spec.replicas, len(feed.tasks())) == (2, 2)


@pytest.mark.parametrize(
    ("more", "path"),
    [
        ({"autoscale": Autoscale(min=3, max=2, cpu_target=50)}, "autoscale.max"),
        ({"autoscale": Autoscale(min=1, max=2, cpu_target=50, up_window="soon")}, "autoscale.up_window"),
        ({"autoscale": RULE, "mode": "global"}, "autoscale"),
        ({"replicas": 3, "mode": "global"}, "replicas"),
    ],
)
def test_invalid_settings_are_refused_with_their_field(more: dict[str, Any], path: str) -> None:
    assert [name for name, _ in AppSpec(name="web", image="i", **more).problems()] == [path]
