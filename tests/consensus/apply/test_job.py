"""Tests the effects and refusals of each command for jobs and runs."""

from typing import Any, Literal

import pytest

from api.views.job import make_run_item
from consensus import commands as c
from consensus.model.job import JobSpec
from consensus.model.job_run import JobRunStatus, Run
from consensus.model.task import DesiredState, Task, TaskState, TaskStatus
from consensus.outcomes import Refusal, RefusalCode, RunStarted
from tests.consensus.making import Feed, running, spec

DONE = TaskStatus(state=TaskState.COMPLETED, exit_code=0, engine_id="e")
BROKEN = TaskStatus(state=TaskState.FAILED, exit_code=1, engine_id="e", message="exited with code 1")


def make_job_spec(name: str = "backup", **more: Any) -> JobSpec:
    return JobSpec(name=name, image="busybox", **more)


def feed_with(**more: Any) -> Feed:
    feed = Feed()
    feed.add_nodes(2)
    feed.accepted(c.CreateJob(make_job_spec(**more)))
    return feed


def run_of(feed: Feed, name: str = "backup") -> Run:
    return feed.state.list_runs(name)[-1]


def list_attempts(feed: Feed, name: str = "backup") -> list[Task]:
    return feed.state.list_app_tasks(name)


def start_waiting_attempts(feed: Feed, node_id: str = "n1") -> list[str]:
    """Place and start every waiting attempt."""
    waiting = sorted(feed.state.unplaced_task_ids)
    feed.accepted(c.PlaceTasks([c.Placement(task_id, node_id) for task_id in waiting]))
    feed.report(running(), *waiting)
    return waiting


def list_run_event_types(feed: Feed) -> list[str]:
    events = feed.fsm.events.read_after(feed.fsm.events.position_before_oldest)
    assert isinstance(events, list)
    return [event.type for event in events if event.type.startswith("run_")]


def test_a_job_without_a_schedule_runs_once_and_keeps_its_container() -> None:
    feed = feed_with()
    (task_id,) = start_waiting_attempts(feed)
    feed.report(DONE, task_id)
    run, task = run_of(feed), feed.state.tasks[task_id]
    assert (run.status, run.completed, run.reason) == (JobRunStatus.SUCCEEDED, (1,), "created")
    assert (task.desired_state, task.is_finished_job_attempt) == (DesiredState.RUNNING, True)
    assert "n1" not in feed.state.task_ids_by_node
    assert [kept.id for kept in feed.state.list_node_tasks("n1")] == [task_id]
    assert list_run_event_types(feed) == ["run_started", "run_succeeded"]


def test_failures_count_up_to_the_limit_and_each_retry_waits_longer() -> None:
    feed = feed_with(backoff_limit=2, retry_delay="4s")
    delays = []
    for _ in range(3):
        (task_id,) = start_waiting_attempts(feed)
        feed.report(BROKEN, task_id)
        run = run_of(feed)
        delays.append(run.retry_at_s - (1000.0 + feed.fsm.index - 1))
        feed.accepted(c.AttemptRun(run.id, [1]))
    assert (run.status, run.failures, run.message) == (JobRunStatus.FAILED, 3, "exited with code 1")
    assert delays[:2] == [4.0, 8.0]
    assert len(list_attempts(feed)) == 3
    assert list_run_event_types(feed) == ["run_started", "run_failed"]


def test_completions_are_counted_by_slot_with_one_attempt_at_a_time() -> None:
    feed = feed_with(completions=3, parallelism=2)
    first, second = start_waiting_attempts(feed)
    run = run_of(feed)
    feed.accepted(c.AttemptRun(run.id, [1, 2]))
    assert len(list_attempts(feed)) == 2
    feed.report(DONE, first)
    feed.accepted(c.AttemptRun(run.id, [1, 3, 4]))
    assert [task.slot for task in list_attempts(feed)] == [1, 2, 3]
    feed.report(DONE, second, *start_waiting_attempts(feed))
    assert run_of(feed).status is JobRunStatus.SUCCEEDED


def test_each_scheduled_time_starts_at_most_one_run() -> None:
    feed = feed_with(schedule="* * * * *")
    assert not feed.state.runs
    feed.accepted(c.ScheduleRun("backup", 1080.0), c.ScheduleRun("backup", 1080.0), c.ScheduleRun("backup", 1020.0))
    assert [run.scheduled_at_s for run in feed.state.list_runs("backup")] == [1080.0]
    feed.accepted(c.ScheduleRun("backup", 1140.0, "it was 9 s late"))
    assert len(feed.state.runs) == 1
    assert feed.state.jobs["backup"].skipped == "1970-01-01T00:19:00Z: it was 9 s late"
    assert list_run_event_types(feed) == ["run_started", "run_skipped"]


def test_the_forbid_policy_skips_a_run_and_records_the_reason() -> None:
    feed = feed_with(schedule="* * * * *", concurrency_policy="forbid")
    feed.accepted(c.ScheduleRun("backup", 1080.0), c.ScheduleRun("backup", 1140.0))
    assert len(feed.state.runs) == 1
    assert "concurrency_policy is forbid" in feed.state.jobs["backup"].skipped
    refused = feed(c.TriggerJob("backup"))
    assert isinstance(refused, Refusal)
    assert refused.code is RefusalCode.CONFLICT


def test_the_replace_policy_stops_the_active_run_and_keeps_its_container() -> None:
    feed = feed_with(schedule="* * * * *", concurrency_policy="replace")
    feed.accepted(c.ScheduleRun("backup", 1080.0))
    (task_id,) = start_waiting_attempts(feed)
    feed.accepted(c.ScheduleRun("backup", 1140.0))
    first, second = feed.state.list_runs("backup")
    assert (first.status, second.status) == (JobRunStatus.STOPPED, JobRunStatus.RUNNING)
    assert feed.state.tasks[task_id].desired_state is DesiredState.STOPPED
    feed.report(TaskStatus(state=TaskState.STOPPED, engine_id="e"), task_id)
    assert task_id in feed.state.tasks
    assert first.failures == 0


@pytest.mark.parametrize("policy", ["replace", "forbid"])
def test_a_run_starts_only_after_the_previous_runs_containers_have_ended(policy: Literal["replace", "forbid"]) -> None:
    """Stopping containers may take a grace period, during which both runs would be active."""
    feed = feed_with(schedule="* * * * *", concurrency_policy=policy, timeout="30s")
    feed.accepted(c.ScheduleRun("backup", 1080.0))
    (task_id,) = start_waiting_attempts(feed)
    if policy == "forbid":
        feed.accepted(c.EndRun(run_of(feed).id, JobRunStatus.STOPPED, "by hand"))
    outcome = feed.accepted(c.TriggerJob("backup"))
    assert isinstance(outcome, RunStarted)
    assert (outcome.task_ids, list(feed.state.tasks)) == ([], [task_id])
    run = feed.state.runs[outcome.run_id]
    assert run.message == "waits until the containers of the run before have ended"
    assert (make_run_item(feed.state, run).active, run.timeout_at_s) == (0, float("inf"))
    # A premature command, such as one from a previous leader, does not start the run.
    feed.accepted(c.AttemptRun(run.id, [1]))
    assert list(feed.state.tasks) == [task_id]
    feed.report(TaskStatus(state=TaskState.STOPPED, engine_id="e"), task_id)
    feed.accepted(c.AttemptRun(run.id, [1]))
    run = feed.state.runs[run.id]
    (second,) = feed.state.list_run_tasks(run)
    assert (run.message, run.timeout_at_s) == ("", second.created_at_s + 30)


def test_runs_missed_while_suspended_are_not_started_later() -> None:
    feed = feed_with(schedule="* * * * *", suspended=True)
    feed.accepted(c.ScheduleRun("backup", 1080.0), c.SuspendJob("backup", suspended=False))
    assert not feed.state.runs
    feed.accepted(c.ScheduleRun("backup", 1002.0))
    assert not feed.state.runs, "this time is before the job was resumed"
    feed.accepted(c.ScheduleRun("backup", 9000.0))
    assert len(feed.state.runs) == 1


def test_a_job_without_a_schedule_runs_when_it_is_resumed() -> None:
    feed = feed_with(suspended=True)
    assert not feed.state.runs
    outcome = feed.accepted(c.SuspendJob("backup", suspended=False))
    assert isinstance(outcome, RunStarted)
    feed.accepted(c.SuspendJob("backup", suspended=True), c.SuspendJob("backup", suspended=False))
    assert len(feed.state.runs) == 1


def test_a_lost_attempt_counts_as_a_failure_only_if_it_had_started() -> None:
    feed = feed_with(backoff_limit=0, completions=2, parallelism=2)
    waiting = sorted(feed.state.unplaced_task_ids)
    feed.accepted(c.PlaceTasks([c.Placement(waiting[0], "n1"), c.Placement(waiting[1], "n2")]))
    feed.report(running(), waiting[1])
    feed.accepted(c.RemoveNode("n1", force=True))
    assert run_of(feed).status is JobRunStatus.RUNNING
    feed.accepted(c.RemoveNode("n2", force=True))
    run = run_of(feed)
    assert (run.status, run.failures) == (JobRunStatus.FAILED, 1)
    assert "was lost with node n2" in run.message


def test_ending_a_run_stops_its_containers_and_deleting_it_removes_them() -> None:
    feed = feed_with()
    (task_id,) = start_waiting_attempts(feed)
    run = run_of(feed)
    feed.accepted(c.ForgetRuns([run.id]))
    assert run.id in feed.state.runs, "an active run is not forgotten"
    feed.accepted(c.EndRun(run.id, JobRunStatus.STOPPED, "by hand"))
    assert feed.state.tasks[task_id].desired_state is DesiredState.STOPPED
    assert isinstance(feed(c.EndRun(run.id, JobRunStatus.FAILED, "late")), Refusal)
    feed.report(TaskStatus(state=TaskState.STOPPED, engine_id="e"), task_id)
    feed.accepted(c.ForgetRuns([run.id]))
    assert feed.state.tasks[task_id].desired_state is DesiredState.REMOVED
    feed.accepted(c.ReportTasks("n1", [], [task_id]))
    assert not feed.state.tasks
    assert len(feed.state.specs) == 1, "the job still needs its spec"


def test_deleting_a_job_deletes_all_of_its_rows() -> None:
    feed = feed_with()
    (task_id,) = start_waiting_attempts(feed)
    feed.accepted(c.UpdateJob(make_job_spec(args=["other"])))
    assert len(feed.state.specs) == 2
    feed.accepted(c.DeleteJob("backup"), c.ReportTasks("n1", [], [task_id]))
    state = feed.state
    for table in (state.jobs, state.runs, state.run_ids_by_owner, state.tasks, state.specs):
        assert not table


def test_an_app_and_a_job_cannot_have_the_same_name() -> None:
    feed = feed_with()
    assert isinstance(feed(c.DeployApp(spec("backup"))), Refusal)
    feed.accepted(c.DeployApp(spec("web")))
    assert isinstance(feed(c.CreateJob(make_job_spec("web"))), Refusal)
    assert isinstance(feed(c.CreateJob(make_job_spec(priority_class="none"))), Refusal)


def test_a_node_that_has_only_ended_attempts_can_be_removed() -> None:
    feed = feed_with()
    feed.report(DONE, *start_waiting_attempts(feed))
    feed.accepted(c.RemoveNode("n1"))
    assert not feed.state.tasks
    assert run_of(feed).status is JobRunStatus.SUCCEEDED
