"""Tests that each reconciler stage tracks state changes independently of the others."""

from collections.abc import Iterable

import pytest

from consensus import commands as c
from consensus.model.job import JobSpec
from consensus.store.state import State
from hivemind.orchestrator.changed_names import ChangedNames
from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.nodes.liveness_observer import NodeObserver
from hivemind.orchestrator.reconciler_stages import ReconcilerStages
from hivemind.orchestrator.scheduler.node_load_and_distance import NodeLoadAndCoordinates
from hivemind.orchestrator.timers import Timers
from tests.consensus.making import Feed, spec

INF = float("inf")


def _cluster() -> Feed:
    feed = Feed()
    feed.add_nodes(2)
    return feed


def _make_stages(state: State) -> ReconcilerStages:
    return ReconcilerStages(
        NodeObserver("n1", OrchestratorConfig()), OrchestratorConfig(), NodeLoadAndCoordinates, state
    )


def _plan_all_stages(
    plans: ReconcilerStages, state: State, wall_s: float = 1000.0, *, order: int = 1
) -> list[c.AnyCommand]:
    """The commands of all stages for one State, with `order` -1 from the last stage to the first."""
    planned: list[c.AnyCommand] = []
    for stage in plans.list_stages()[::order]:
        if (job := stage(state, 0.0, wall_s)) is not None:
            planned += job.make()
    return planned


def _list_command_types(commands: Iterable[c.AnyCommand]) -> set[str]:
    return {type(command).__name__ for command in commands}


def test_no_stage_consumes_a_change_meant_for_another() -> None:
    changed = ChangedNames(["one", "two"])
    changed.add(["web"])
    assert changed.pop_unread("one") == {"web"}
    changed.add(["api"])
    assert (changed.pop_unread("one"), changed.pop_unread("two")) == ({"api"}, {"web", "api"})
    assert (changed.pop_unread("one"), changed.pop_unread("two")) == (frozenset(), frozenset())


@pytest.mark.parametrize("order", [1, -1])
def test_the_order_of_the_stages_does_not_decide_what_a_stage_sees(order: int) -> None:
    feed = _cluster()
    feed.accepted(c.DeployApp(spec("web", 2)))
    feed.accepted(c.RemoveTasks([feed.tasks("web")[0].id]))
    plans = _make_stages(feed.state)
    assert "CreateTasks" in _list_command_types(_plan_all_stages(plans, feed.state, order=order))
    assert _plan_all_stages(plans, feed.state, order=order) == []
    plans.mark_apps_changed({"web"})
    assert "CreateTasks" in _list_command_types(_plan_all_stages(plans, feed.state, order=order))


@pytest.mark.parametrize("order", [1, -1])
def test_a_job_is_due_until_its_run_is_scheduled(order: int) -> None:
    feed = _cluster()
    feed.accepted(c.CreateJob(JobSpec(name="report", image="report:1", schedule="0 * * * *")))
    plans = _make_stages(feed.state)
    assert _plan_all_stages(plans, feed.state, 1000.0, order=order) == []
    assert plans.due_at_s == 3600.0
    for _ in range(2):
        assert _list_command_types(_plan_all_stages(plans, feed.state, 3600.0, order=order)) == {"ScheduleRun"}
        assert plans.due_at_s <= 3600.0


def test_an_agenda_lists_a_due_item_until_it_is_rescheduled() -> None:
    agenda = Timers()
    agenda.set_timer("a", 10.0)
    agenda.set_timer("b", 20.0)
    assert (list(agenda.list_due(9.0)), agenda.next_s) == ([], 10.0)
    assert list(agenda.list_due(10.0)) == list(agenda.list_due(11.0)) == ["a"]
    agenda.set_timer("a", 30.0)
    assert (list(agenda.list_due(20.0)), agenda.next_s) == (["b"], 20.0)
    agenda.set_timer("b", INF)
    agenda.set_timer("a", INF)
    assert (list(agenda.list_due(100.0)), agenda.next_s) == ([], INF)
