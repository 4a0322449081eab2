"""Tests the job and run reconcilers step by step. test_reconcilers.py tests that they are idempotent."""

from typing import Any

from consensus import commands as c
from consensus.model.dependency import Dependency
from consensus.model.job import JobSpec, KeptRuns
from consensus.model.job_run import JobRunStatus
from consensus.model.task import TaskState, TaskStatus
from hivemind.orchestrator.nodes import rescheduling
from hivemind.orchestrator.scheduled import jobs, runs
from hivemind.orchestrator.scheduled.schedule_rewind import ScheduleRewinder
from hivemind.orchestrator.timers import Timers
from tests.consensus.making import Feed, running, spec

DONE = TaskStatus(state=TaskState.COMPLETED, exit_code=0)
BROKEN = TaskStatus(state=TaskState.FAILED, exit_code=1, message="exited with code 1")


def feed_with(**more: Any) -> Feed:
    feed = Feed()
    feed.add_nodes(2)
    feed.accepted(c.CreateJob(JobSpec(name="backup", image="busybox", **more)))
    return feed


def start_waiting_attempts(feed: Feed, node_id: str = "n1") -> list[str]:
    waiting = sorted(feed.state.unplaced_task_ids)
    feed.accepted(c.PlaceTasks([c.Placement(task_id, node_id) for task_id in waiting]))
    feed.report(running(), *waiting)
    return waiting


def plan_runs(feed: Feed, wall_s: float) -> list[runs.Command]:
    return runs.plan_run_attempts(feed.state, ["backup"], wall_s)


def test_missed_schedule_times_cause_only_one_run() -> None:
    feed = feed_with(schedule="* * * * *")
    assert jobs.compute_next_run_s(feed.state.jobs["backup"]) == 1020.0
    assert jobs.plan_job_commands(feed.state, ["backup", "gone"], 1019.9) == []
    assert jobs.plan_job_commands(feed.state, ["backup"], 1320.0 + 59) == [c.ScheduleRun("backup", 1320.0)]


def test_a_run_after_its_starting_deadline_is_skipped() -> None:
    feed = feed_with(schedule="0 * * * *", starting_deadline="1m")
    assert jobs.plan_job_commands(feed.state, ["backup"], 3660.0) == [c.ScheduleRun("backup", 3600.0)]
    assert jobs.plan_job_commands(feed.state, ["backup"], 3700.0) == [
        c.ScheduleRun("backup", 3600.0, "it was 100 s late")
    ]


def test_a_step_back_of_the_clock_repeats_no_run() -> None:
    feed = feed_with(schedule="@daily")
    feed.accepted(*jobs.plan_job_commands(feed.state, ["backup"], 86_400.0))
    assert ScheduleRewinder().plan(feed.state, 86_400.0 - 600) == []
    feed.accepted(*ScheduleRewinder().plan(feed.state, 2000.0))
    skip = c.ScheduleRun("backup", 86_400.0, "it had already run before the clock was set back")
    assert jobs.plan_job_commands(feed.state, ["backup"], 86_430.0) == [skip]
    assert jobs.plan_job_commands(feed.state, ["backup"], 2 * 86_400.0) == [c.ScheduleRun("backup", 2 * 86_400.0)]


def test_a_suspended_job_is_never_due() -> None:
    feed = feed_with(schedule="* * * * *", suspended=True)
    assert jobs.plan_job_commands(feed.state, ["backup"], 5000.0) == []
    assert jobs.compute_next_run_s(feed.state.jobs["backup"]) == float("inf")


def test_the_oldest_succeeded_and_failed_runs_are_forgotten() -> None:
    feed = feed_with(backoff_limit=0, history=KeptRuns(succeeded=1, failed=1))
    for status in (DONE, BROKEN, DONE, BROKEN):
        feed.report(status, *start_waiting_attempts(feed))
        feed.accepted(c.TriggerJob("backup"))
    first, second, *_, last = feed.state.list_runs("backup")
    assert jobs.plan_job_commands(feed.state, ["backup"], 5000.0) == [c.ForgetRuns([first.id, second.id])]
    assert last.status is JobRunStatus.RUNNING


def test_a_failed_attempt_is_retried_after_its_delay() -> None:
    feed = feed_with(retry_delay="1m")
    feed.report(BROKEN, *start_waiting_attempts(feed))
    (run,) = feed.state.runs.values()
    assert plan_runs(feed, run.retry_at_s - 1) == []
    assert runs.compute_next_check_s(feed.state, "backup") == run.retry_at_s
    assert plan_runs(feed, run.retry_at_s) == [c.AttemptRun(run.id, [1])]


def test_the_next_slots_start_when_attempts_end() -> None:
    feed = feed_with(completions=4, parallelism=2)
    (run,) = feed.state.runs.values()
    first, _ = start_waiting_attempts(feed)
    assert plan_runs(feed, 2000.0) == []
    feed.report(DONE, first)
    assert plan_runs(feed, 2000.0) == [c.AttemptRun(run.id, [3])]


def test_a_run_fails_after_its_timeout() -> None:
    feed = feed_with(timeout="90s")
    (run,) = feed.state.runs.values()
    assert runs.compute_next_check_s(feed.state, "backup") == run.created_at_s + 90
    (end,) = plan_runs(feed, run.created_at_s + 90)
    assert end == c.EndRun(run.id, JobRunStatus.FAILED, "it timed out after 90 s")


def test_a_run_that_replaces_another_waits_only_for_its_containers() -> None:
    feed = feed_with(concurrency_policy="replace")
    (old,) = start_waiting_attempts(feed)
    for _ in range(2):
        feed.accepted(c.TriggerJob("backup"))
    *_, waiting, run = feed.state.list_runs("backup")
    assert waiting.status is JobRunStatus.STOPPED
    assert plan_runs(feed, 2000.0) == []
    assert runs.compute_next_check_s(feed.state, "backup") == float("inf")
    feed.report(TaskStatus(state=TaskState.STOPPED), old)
    assert plan_runs(feed, 2000.0) == [c.AttemptRun(run.id, [1])]
    feed.accepted(c.AttemptRun(run.id, [1]))
    assert plan_runs(feed, 2000.0) == []


def test_a_run_does_not_wait_for_containers_on_a_lost_node() -> None:
    feed = feed_with(concurrency_policy="replace")
    start_waiting_attempts(feed)
    feed.accepted(c.TriggerJob("backup"))
    run = feed.state.list_runs("backup")[-1]
    node = feed.state.nodes["n1"]
    feed.accepted(c.SetNodeStatus("n1", expected=node.status, status=node.status.LOST))
    feed.accepted(*rescheduling.plan(feed.state, 2000.0))
    assert plan_runs(feed, 2000.0) == [c.AttemptRun(run.id, [1])]


def test_a_run_that_must_not_run_twice_waits_for_the_lost_node_of_the_replaced_run() -> None:
    """The new run once began although the old one may still have been running there."""
    feed = feed_with(concurrency_policy="replace", keep_lost=True)
    (old,) = start_waiting_attempts(feed)
    feed.accepted(c.TriggerJob("backup"))
    run = feed.state.list_runs("backup")[-1]
    node = feed.state.nodes["n1"]
    feed.accepted(c.SetNodeStatus("n1", expected=node.status, status=node.status.LOST))
    assert rescheduling.plan(feed.state, 2000.0) == []
    assert plan_runs(feed, 2000.0) == []
    feed.accepted(c.SetNodeStatus("n1", expected=node.status.LOST, status=node.status))
    feed.report(TaskStatus(state=TaskState.STOPPED), old)
    assert plan_runs(feed, 2000.0) == [c.AttemptRun(run.id, [1])]


def test_the_wait_ends_when_the_node_is_removed_or_the_job_is_deleted() -> None:
    for give_up in (c.RemoveNode("n1", force=True), c.DeleteJob("backup")):
        feed = feed_with(concurrency_policy="replace", keep_lost=True)
        start_waiting_attempts(feed)
        feed.accepted(c.TriggerJob("backup"))
        run = feed.state.list_runs("backup")[-1]
        node = feed.state.nodes["n1"]
        feed.accepted(c.SetNodeStatus("n1", expected=node.status, status=node.status.LOST), give_up)
        feed.accepted(*rescheduling.plan(feed.state, 2000.0))
        assert not feed.state.tasks
        assert plan_runs(feed, 2000.0) == ([c.AttemptRun(run.id, [1])] if run.id in feed.state.runs else [])


def test_a_drain_stops_the_attempt_and_the_next_one_starts_after_its_end() -> None:
    feed = feed_with(retry_delay=0)
    (task_id,) = start_waiting_attempts(feed)
    (run,) = feed.state.runs.values()
    feed.accepted(c.SetMaintenance("n1", enable=True, drain=True))
    assert plan_runs(feed, 2000.0) == [c.RemoveTasks([task_id])]
    feed.accepted(c.RemoveTasks([task_id]))
    assert plan_runs(feed, 2000.0) == []
    feed.report(TaskStatus(state=TaskState.STOPPED), task_id)
    assert plan_runs(feed, 2000.0) == [c.AttemptRun(run.id, [1])]
    assert feed.state.runs[run.id].failures == 0, "that it was stopped is no fault of the work"


def test_a_run_that_must_not_start_twice_fails_when_a_drain_stops_it() -> None:
    feed = feed_with(backoff_limit=0)
    (task_id,) = start_waiting_attempts(feed)
    feed.accepted(c.SetMaintenance("n1", enable=True, drain=True), c.RemoveTasks([task_id]))
    feed.report(TaskStatus(state=TaskState.STOPPED), task_id)
    (run,) = feed.state.runs.values()
    assert (run.status, run.failures) == (JobRunStatus.FAILED, 1)


def test_an_attempt_that_a_drain_stopped_and_whose_node_was_then_lost_does_not_count() -> None:
    feed = feed_with(retry_delay=0, backoff_limit=1)
    (task_id,) = start_waiting_attempts(feed)
    (run,) = feed.state.runs.values()
    feed.accepted(c.SetMaintenance("n1", enable=True, drain=True), c.RemoveTasks([task_id]))
    status = feed.state.nodes["n1"].status
    feed.accepted(c.SetNodeStatus("n1", expected=status, status=status.LOST))
    feed.accepted(*rescheduling.plan(feed.state, 2000.0))
    assert plan_runs(feed, 2000.0) == [c.AttemptRun(run.id, [1])]
    assert feed.state.runs[run.id].failures == 0


def test_running_attempts_of_a_lost_node_are_repeated_but_not_finished_ones() -> None:
    feed = feed_with(completions=2, parallelism=2, retry_delay=0)
    first, second = start_waiting_attempts(feed)
    feed.report(DONE, first)
    (run,) = feed.state.runs.values()
    node = feed.state.nodes["n1"]
    feed.accepted(c.SetNodeStatus("n1", expected=node.status, status=node.status.LOST))
    feed.accepted(*rescheduling.plan(feed.state, 2000.0))
    assert sorted(feed.state.tasks) == [first]
    assert plan_runs(feed, 2000.0) == [c.AttemptRun(run.id, [2])]
    assert second not in feed.state.tasks


def test_the_agenda_lists_due_items_and_drops_replaced_times() -> None:
    agenda = Timers()
    agenda.set_timer("a", 10.0)
    agenda.set_timer("b", 5.0)
    agenda.set_timer("a", 20.0)
    agenda.set_timer("c", 7.0)
    agenda.set_timer("c", float("inf"))
    assert agenda.next_s == 5.0
    assert list(agenda.list_due(15.0)) == ["b"]
    agenda.set_timer("b", float("inf"))
    assert agenda.next_s == 20.0
    assert list(agenda.list_due(20.0)) == ["a"]
    agenda.set_timer("a", float("inf"))
    assert list(agenda.list_due(99.0)) == []


def test_a_job_that_waits_too_long_for_a_dependency_raises_an_alert_and_runs_when_that_is_up() -> None:
    feed = feed_with(schedule="0 * * * *", depends_on=[Dependency(app="db")])
    assert jobs.plan_job_commands(feed.state, ["backup"], 3700.0) == []
    # A command that the leader planned before the deploy.
    feed.accepted(c.ScheduleRun("backup", 3600.0), c.ReleaseJob("backup"))
    assert (feed.state.list_runs("backup"), feed.state.jobs["backup"].released_for) == ([], "")
    overdue_s = jobs.compute_next_check_s(feed.state, feed.state.jobs["backup"], 3700.0)
    (alert,) = jobs.plan_job_commands(feed.state, ["backup"], overdue_s)
    assert "is overdue: its new version waits for db, which does not exist" in alert.alert.message
    feed.accepted(alert)
    assert jobs.compute_next_check_s(feed.state, feed.state.jobs["backup"], overdue_s) == float("inf")
    feed.accepted(c.DeployApp(spec("db", 1)))
    start_waiting_attempts(feed)
    feed.accepted(*jobs.plan_job_commands(feed.state, ["backup"], overdue_s))
    assert ([run.scheduled_at_s for run in feed.state.list_runs("backup")], len(feed.state.alerts)) == ([3600.0], 0)
    # Only the start waits.
    feed.accepted(c.DeleteApp("db"), c.TriggerJob("backup"))
