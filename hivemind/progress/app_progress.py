"""Wait until an app's replicas are running and healthy, and show the progress."""

import time
from datetime import datetime
from functools import partial
from typing import Any

import click
import trio
from msgspec import Struct

from consensus.model.container_findings import LOOPS_FOR_S, LOOPS_FROM, MAX_RESTARTS, FindingKind
from hivemind.client import Client
from hivemind.client.address import path_part
from hivemind.progress.connection import OutputConnection
from hivemind.progress.diagnosis import SERVING_HEALTH, has_finding, is_container_failing, print_app_diagnosis
from hivemind.progress.polling import Undecided, poll_on_events
from hivemind.progress.rollout_progress import is_rolling_back, wait_for_rollback, wait_for_rollout
from hivemind.terminal.notes_and_exit_codes import ExitCode, exit_with_note_on_ctrl_c, warn
from hivemind.terminal.progress import ProgressBar, show_bar

_MIN_UPTIME_S, _MIN_UPTIME_AFTER_RESTART_S = 3.0, 10.0
"""How long a container must run to count as started, initially and after a restart.

Most failing programs exit immediately, and the cluster notices that within a second. After ten seconds of running, a
container's restart backoff is reset.
"""


Running = frozenset[tuple[str, int]]


class _ReplicaCheckResult(Struct, frozen=True):
    """The result of one check of an app's replicas. `problem` is None if the app is ready.

    Attributes:
        rollout: the ID of the deployment in progress, if any.
        is_final: whether further waiting is pointless.
        culprit: the failed dependency that this app is waiting for, if any.
        look_again_s: if not 0, the delay after which the result may change even without an event.
        running: the (ID, restart count) of each running container.
        warnings: the app's warnings, once it is running. The cluster may not know its images' volumes before that.
    """

    problem: str | None
    rollout: str = ""
    is_final: bool = False
    culprit: str = ""
    look_again_s: float = 0.0
    running: Running = frozenset()
    warnings: tuple[str, ...] = ()


class _CrashLoopDetector:
    """Detects crash loops by counting container restarts during one wait.

    Earlier restarts are ignored, because their cause may be gone.
    """

    def __init__(self) -> None:
        self._first: dict[str, tuple[int, float]] = {}
        self._latest: dict[str, int] = {}

    def record(self, container: dict[str, Any]) -> bool:
        """Record the container's restart count, and return whether it is in a crash loop."""
        if not container.get("started_at"):
            return False
        (key, count), now_s = _get_id_and_restart_count(container), trio.current_time()
        first_count, since_s = self._first.setdefault(key, (count, now_s))
        if container["status"] != "failed" and not has_finding(container, FindingKind.CRASH_LOOP):
            return False
        has_restarted, self._latest[key] = count > self._latest.get(key, first_count), count
        return has_restarted and count - first_count >= LOOPS_FROM and now_s - since_s >= LOOPS_FOR_S


def wait_for_replicas(
    connection: OutputConnection,
    name: str,
    timeout_s: float,
    *,
    accepts_rollback: bool = False,
    is_deploy: bool = False,
) -> None:
    """Wait until exactly the desired number of replicas is running and healthy, or the app has completed.

    Exits with status 1 after `timeout_s`, or if a replica keeps crashing or listens on the wrong port. Its last log
    lines are printed.

    Set `is_deploy` if this version was not started by a rollout, as with a new app. A rollout would have monitored the
    replicas, so they must instead keep running here for the cluster's post-deploy monitoring period. Set
    `accepts_rollback` if the outcome of a rollback in progress counts as success.
    """
    full = name if connection.namespace is None else f"{connection.namespace}/{name}"
    with exit_with_note_on_ctrl_c(
        f"{name} is still starting: `hivemind wait {full}` resumes waiting, `hivemind stop {full}` stops it"
    ):
        with show_bar(f"{name}: starting") as progress:
            result = connection.run(
                lambda client: _poll_replicas(client, name, timeout_s, progress, is_deploy=is_deploy)
            )
        if result.problem is not None and not result.rollout:
            outcome = "fails" if result.is_final else f"is not ready after {timeout_s:g} s"
            click.echo(f"hivemind: {name} {outcome}: {result.problem}", err=True)
            print_app_diagnosis(connection, result.culprit or name)
            raise (SystemExit if result.is_final else Undecided)(ExitCode.GENERAL)
    for text in result.warnings if connection.output == "table" else ():
        warn(text)
    if result.rollout:
        if accepts_rollback and is_rolling_back(connection, result.rollout):
            wait_for_rollback(connection, result.rollout, timeout_s)
        else:
            wait_for_rollout(connection, result.rollout, timeout_s)
        wait_for_replicas(connection, name, timeout_s)


def warn_if_app_with_domain_exited(app: dict[str, Any]) -> list[str]:
    """Return a warning if an app with a domain has exited successfully, which would otherwise go unnoticed."""
    if app["status"] != "completed" or not app.get("domains"):
        return []
    logs = f"hivemind logs {app['name']} -n {app['namespace']}"
    return [f"{app['name']} has exited with code 0, so nothing serves {', '.join(app['domains'])}; see `{logs}`"]


async def _poll_replicas(
    client: Client, name: str, timeout_s: float, progress: ProgressBar, *, is_deploy: bool
) -> _ReplicaCheckResult:
    result = _ReplicaCheckResult("no response yet")
    look_once = partial(_check_replicas, client, name, progress, _CrashLoopDetector(), is_deploy=is_deploy)

    async def look() -> bool:
        nonlocal result
        result = await look_once()
        while result.look_again_s:
            await trio.sleep(result.look_again_s)
            result = await look_once(proven=result.running)
        return result.problem is None or result.is_final or bool(result.rollout)

    await poll_on_events(client, f"app/{name}", look, timeout_s)
    return result


async def _check_replicas(
    client: Client,
    name: str,
    progress: ProgressBar,
    crashes: _CrashLoopDetector,
    *,
    is_deploy: bool,
    proven: Running = frozenset(),
) -> _ReplicaCheckResult:
    """Check the app's replicas once.

    `proven` holds the containers that have run long enough since the last check.
    """
    app = await client.get(f"/apps/{path_part(name)}")
    containers, wanted = [c for c in app["containers"] if not c.get("standby")], app["replicas"]
    # Older nodes do not report container health, restart counts or outdated replicas.
    ready = [c for c in containers if _is_container_ready(c)]
    messages = sorted({c["message"] for c in containers if wanted and is_container_failing(c)})
    outdated = app.get("outdated_replicas", 0)
    done = max(len(ready) - outdated, 0)
    waits_for = messages[0] if messages else "restarting" if outdated else "starting" if wanted else "stopping"
    if app["status"] == "completed":
        progress.update(done, wanted, f"{name}: completed")
        return _ReplicaCheckResult(None, warnings=tuple(warn_if_app_with_domain_exited(app)))
    if app.get("deployment_id"):
        return _ReplicaCheckResult("a rollout is in progress", rollout=app["deployment_id"])
    if culprit := app.get("failed_dependency"):
        problem = f"it depends on {culprit}, which has exited or failed"
        return _ReplicaCheckResult(
            problem, is_final=True, culprit=culprit if "/" in culprit else f"{app['namespace']}/{culprit}"
        )
    watch_s = app.get("deploy_watch_s", 0.0) if is_deploy else 0.0
    left = {
        c["id"]: _compute_remaining_uptime_s(app, c, watch_s)
        for c in ready
        if _get_id_and_restart_count(c) not in proven
    }
    unproven = {key: left_s for key, left_s in left.items() if left_s > 0}
    unplaced = app.get("mode") == "global" and not wanted and app["status"] != "scaled_down"
    is_complete = len(ready) == wanted == len(containers) and not (unplaced or outdated)
    if is_complete and not unproven:
        progress.update(done, wanted, f"{name}: {'running' if wanted else 'stopped'}")
        return _ReplicaCheckResult(None, warnings=tuple(app.get("warnings", ())) if wanted else ())
    progress.update(done, wanted, f"{name}: {waits_for}")
    staying = [c for c in containers if wanted and not c.get("retired")]
    looping = [c for c in staying if crashes.record(c)]
    lost = bool(looping) or any(_has_failed_permanently(c, app["restart"]) for c in staying)
    up = max(done - len(unproven), 0)
    return _ReplicaCheckResult(
        problem=f"{up} of {wanted} replicas are ready" + (f" ({'; '.join(messages)})" if messages else ""),
        is_final=lost,
        look_again_s=max(unproven.values()) if is_complete and not lost else 0.0,
        running=frozenset(map(_get_id_and_restart_count, ready)),
    )


def _is_container_ready(container: dict[str, Any]) -> bool:
    serves = container["status"] == "running" and container.get("health", SERVING_HEALTH[0]) in SERVING_HEALTH
    return serves and not has_finding(container, FindingKind.CRASH_LOOP)


def _get_id_and_restart_count(container: dict[str, Any]) -> tuple[str, int]:
    return container["id"], _count_unexpected_restarts(container)


def _count_unexpected_restarts(container: dict[str, Any]) -> int:
    """Return the number of restarts that indicate a failure. Older nodes report only the total."""
    return int(container.get("unexpected_restarts", container.get("restart_count", 0)))


def _has_failed_permanently(container: dict[str, Any], policy: dict[str, Any]) -> bool:
    """Return whether a container will not be restarted, has failed too often, or listens on the wrong port."""
    if container.get("health") == "unready" and has_finding(container, FindingKind.WRONG_PORT):
        return True
    most = 0 if policy["policy"] == "no" else policy["max_attempts"] or MAX_RESTARTS
    restarts = container.get("restart_count", 0) if policy["max_attempts"] else _count_unexpected_restarts(container)
    return container["status"] == "failed" and bool(restarts >= most)


def _compute_remaining_uptime_s(app: dict[str, Any], container: dict[str, Any], watch_s: float) -> float:
    """Return how much longer a container must run before it counts as started.

    It must run for at least `watch_s`. If that is 0, a passing health check is enough, unless the container has
    restarted.
    """
    if not container.get("started_at"):
        return 0.0
    checks = (app.get(name) for name in ("health_check", "startup_check", "readiness_check"))
    is_checked = any(check and not check.get("disable") for check in checks)
    needed_s = (
        _MIN_UPTIME_AFTER_RESTART_S if _count_unexpected_restarts(container) else 0.0 if is_checked else _MIN_UPTIME_S
    )
    needed_s = max(needed_s, watch_s)
    # The clocks of this machine and of the node may differ.
    return min(datetime.fromisoformat(container["started_at"]).timestamp() + needed_s - time.time(), needed_s)
