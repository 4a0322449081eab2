"""Tests when and how task status changes are reported, under MockClock."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from consensus.commands import ReportTasks
from consensus.log.feature_levels import LEVEL, compute_required_feature_level
from consensus.model.app_spec import AppSpec
from consensus.model.task import TaskState, TaskStatus
from consensus.model.task_wait_reasons import AwaitsWriter, format_wait_reason
from runtime.tasks.status_reporter import MAX_BATCH, StatusReporter
from tests.runtime.local_cluster import NODE, LocalCluster

BATCH_S, PROGRESS_S = 0.02, 0.5
STARTING = TaskStatus(state=TaskState.STARTING)
RUNNING = TaskStatus(state=TaskState.RUNNING)


@asynccontextmanager
async def run_reporter(
    replicas: int, level: int = LEVEL
) -> AsyncIterator[tuple[LocalCluster, StatusReporter, Sequence[str]]]:
    cluster = LocalCluster(level=level)
    await cluster.add_node()
    ids = await cluster.deploy(AppSpec(name="web", image="busybox:local", replicas=replicas))
    reporter = StatusReporter(NODE, cluster.fsm, cluster, batch_s=BATCH_S, progress_batch_s=PROGRESS_S)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reporter.run)
        yield cluster, reporter, ids
        nursery.cancel_scope.cancel()


def list_reported_states(cluster: LocalCluster) -> list[dict[str, TaskState]]:
    commands = [command for command in cluster.proposed if isinstance(command, ReportTasks)]
    return [{report.task_id: report.status.state for report in command.reports} for command in commands]


async def test_a_task_that_starts_fast_is_reported_once(autojump_clock: MockClock) -> None:
    async with run_reporter(1) as (cluster, reporter, (task,)):
        reporter.put(task, TaskStatus(state=TaskState.PREPARING))
        await trio.sleep(0.1)
        reporter.put(task, STARTING)
        await trio.sleep(0.2)
        reporter.put(task, RUNNING)
        await trio.sleep(1.5 * BATCH_S)
        assert list_reported_states(cluster) == [{task: TaskState.RUNNING}]
        await trio.sleep(10)
        assert len(cluster.proposed) == 1


async def test_a_slow_start_reports_intermediate_states(autojump_clock: MockClock) -> None:
    async with run_reporter(1) as (cluster, reporter, (task,)):
        reporter.put(task, STARTING)
        await trio.sleep(0.9 * PROGRESS_S)
        assert list_reported_states(cluster) == []
        await trio.sleep(0.2 * PROGRESS_S)
        assert list_reported_states(cluster) == [{task: TaskState.STARTING}]


async def test_urgent_reports_flush_pending_ones(autojump_clock: MockClock) -> None:
    async with run_reporter(2) as (cluster, reporter, (one, other)):
        reporter.put(one, STARTING)
        reporter.put(other, RUNNING)
        await trio.sleep(10)
        assert list_reported_states(cluster) == [{one: TaskState.STARTING, other: TaskState.RUNNING}]


async def test_parallel_starts_are_reported_together_and_the_last_at_once(autojump_clock: MockClock) -> None:
    async with run_reporter(3) as (cluster, reporter, ids):
        one, other, last = ids
        for task in ids:
            reporter.put(task, STARTING)
        reporter.put(one, RUNNING)
        await trio.sleep(0.5 * PROGRESS_S)
        reporter.put(other, RUNNING)
        assert list_reported_states(cluster) == []
        reporter.put(last, RUNNING)
        await trio.sleep(1.5 * BATCH_S)
        assert list_reported_states(cluster) == [dict.fromkeys(ids, TaskState.RUNNING)]


async def test_changes_of_running_tasks_do_not_wait_for_starts(autojump_clock: MockClock) -> None:
    async with run_reporter(2) as (cluster, reporter, (one, other)):
        reporter.put(one, RUNNING)
        reporter.put(other, STARTING)
        await trio.sleep(1.5 * BATCH_S)
        reporter.put(one, TaskStatus(state=TaskState.RUNNING, health="healthy"))
        await trio.sleep(1.5 * BATCH_S)
        assert [len(reports) for reports in list_reported_states(cluster)] == [2, 1]


async def test_many_reports_are_split_into_several_entries(autojump_clock: MockClock) -> None:
    async with run_reporter(MAX_BATCH + 1) as (cluster, reporter, ids):
        for task in ids:
            reporter.put(task, RUNNING)
        await trio.sleep(1)
        assert [len(reports) for reports in list_reported_states(cluster)] == [MAX_BATCH, 1]
        assert reporter.unreported_count == 0


async def test_refused_reports_are_sent_again(autojump_clock: MockClock) -> None:
    async with run_reporter(1) as (cluster, reporter, (task,)):
        cluster.unavailable = True
        reporter.put(task, RUNNING)
        await trio.sleep(5)
        assert (list_reported_states(cluster), reporter.unreported_count) == ([], 1)
        cluster.unavailable = False
        await trio.sleep(3)
        assert list_reported_states(cluster) == [{task: TaskState.RUNNING}]
        assert reporter.unreported_count == 0


@pytest.mark.parametrize("level", [2, LEVEL])
async def test_the_awaited_task_is_reported_as_data_when_all_nodes_know_the_field(
    autojump_clock: MockClock, level: int
) -> None:
    wait = AwaitsWriter("pg.1.a")
    async with run_reporter(1, level) as (cluster, reporter, (task,)):
        reporter.put(task, replace(STARTING, message=format_wait_reason(wait)), wait)
        await trio.sleep(10)
        assert reporter.unreported_count == 0
        (command,) = cluster.proposed
        assert compute_required_feature_level(command) <= level
        stored = cluster.fsm.state.tasks[task]
        assert (stored.waits_for, stored.status.message) == (wait if level == LEVEL else None, format_wait_reason(wait))


@pytest.mark.parametrize(("level", "reported_restarts"), [(5, 0), (6, 2)])
async def test_clean_exits_are_reported_from_level_6(
    autojump_clock: MockClock, level: int, reported_restarts: int
) -> None:
    async with run_reporter(1, level) as (cluster, reporter, (task,)):
        status = replace(RUNNING, restart_count=2, excused_restarts=2)
        reporter.put(task, status, containers={"side": status})
        await trio.sleep(1)
        stored = cluster.task(task)
        assert stored.status == stored.containers["side"] == replace(status, excused_restarts=reported_restarts)
