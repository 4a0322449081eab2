"""Waits for Helm hook jobs to finish, and for a release's apps to become ready."""

from collections.abc import Sequence

import trio

from api.deps import Deps
from api.formats.helm.hooks import Hook
from api.http.errors import Conflict
from consensus.model.job_run import JobRunStatus, Run
from consensus.model.namespace import strip_namespace
from consensus.model.task import TaskState
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.rollouts.first_start import explain_failed_first_start, find_monitoring_end_s
from consensus.store.name_resolution import find_or_make_row_key
from runtime.container_access import LINES, GatewayError, truncate_log_tail
lazy from api.containers.masked_logs import MaskedLogReader

_LOG_TIMEOUT_S = 5.0
_POLL_INTERVAL_S = 1.0
_SETTLE_S = 0.2
"""Minimum delay between readiness checks, because starting apps append many Raft log entries."""


class HookFailed(Exception):
    """A hook's job failed. The message names the hook and the reason, and ends with the job's last log lines."""

    def __init__(self, hook: Hook, reason: str, lines: Sequence[str]) -> None:
        super().__init__("\n".join([f"hook {hook.name!r} failed: {reason}", *lines]))
        self.hook = hook


async def wait_for_hook(
    deps: Deps, namespace: str, hook: Hook, timeout_s: float, started_timeout_s: float = 0.0
) -> None:
    """Wait until the hook's job has succeeded. Raises HookFailed if it fails or times out.

    `started_timeout_s` is a longer timeout that applies once one of the hook's containers has started.
    """
    replica, run = deps.replica, None
    key = find_or_make_row_key(make_namespace_lookup(replica.state, "jobs"), namespace, hook.name.lower())
    with trio.move_on_after(timeout_s) as limit:
        while True:
            index = replica.watch.index
            runs = replica.state.list_runs(key)
            if not runs:
                raise HookFailed(hook, "its job was deleted", ())
            run = runs[-1]
            if run.status is JobRunStatus.SUCCEEDED:
                return
            if run.status.finished:
                raise HookFailed(hook, run.message or run.status.value, await _fetch_last_log_lines(deps, run))
            tasks = replica.state.list_run_tasks(run)
            if started_timeout_s > timeout_s and any(task.status.state is TaskState.RUNNING for task in tasks):
                limit.deadline, timeout_s = limit.deadline + started_timeout_s - timeout_s, started_timeout_s
            await replica.watch.wait_past_index(index)
    lines = () if run is None else await _fetch_last_log_lines(deps, run)
    waits = f" ({run.message})" if run is not None and run.message else ""
    raise HookFailed(hook, f"it has not finished after {timeout_s:g} s{waits}", lines)


async def _fetch_last_log_lines(deps: Deps, run: Run) -> Sequence[str]:
    """Return the last log lines of the run's latest attempt, with secrets masked."""
    reader = MaskedLogReader(deps.containers, deps.replica, deps.secret_values.open)
    tasks = [task for task in deps.replica.state.list_run_tasks(run) if task.node_id is not None]
    if not tasks:
        return ()
    last = max(tasks, key=lambda task: task.created_at_s)
    lines: list[str] = []
    with trio.move_on_after(_LOG_TIMEOUT_S):
        try:
            async with reader.logs(last, tail=LINES, follow=False) as found:
                async for some in found:
                    lines += [line.text.decode(errors="replace") for line in some]
        except GatewayError as error:
            return (f"(its log cannot be read: {error})",)
    return truncate_log_tail(lines)


async def wait_until_apps_ready(deps: Deps, apps: Sequence[str], timeout_s: float) -> None:
    """Wait until all `apps`, given by key, are ready. Raises Conflict if one fails or the timeout expires."""
    waiting = list(apps)
    with trio.move_on_after(timeout_s):
        while waiting := [app for app in waiting if not _is_app_ready(deps, app)]:
            # Also poll, because the end of an app's monitoring period adds no log entry.
            with trio.move_on_after(_POLL_INTERVAL_S):
                await deps.replica.watch.wait_past_index(deps.replica.watch.index)
            await trio.sleep(_SETTLE_S)
        return
    raise Conflict(f"not ready after {timeout_s:g} s: {', '.join(map(strip_namespace, waiting))}")


def _is_app_ready(deps: Deps, key: str) -> bool:
    """Return whether an app is ready. Raises Conflict if it has failed to start, so that waiting is pointless."""
    state, now_s = deps.replica.state, deps.now_s()
    app = state.apps.get(key)
    if app is None:
        return True
    if not app.rollout and (why := explain_failed_first_start(state, app)):
        raise Conflict(f"{strip_namespace(key)} fails: {why}")
    if now_s < find_monitoring_end_s(state, app, now_s, deps.deploy_watch_s):
        return False
    serving = sum(task.serving for task in state.list_app_tasks(key))
    return not app.rollout and serving >= (1 if app.spec.is_global else app.spec.replicas)
