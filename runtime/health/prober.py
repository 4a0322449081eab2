"""Run the health checks of this node's containers periodically, and store their results."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio
from msgspec.structs import replace

from consensus.model.task import Health
from runtime.container_access import HealthProbeRecord, HealthReport
from runtime.engine.base import ContainerState, Engine
from runtime.health.aggregation import HISTORY_LENGTH, CheckName, HealthAggregator, HealthVerdict
from runtime.health.inferred_ports import ListenerPollResult, ReadinessPortWait
from runtime.health.listener_check import watch_listeners
from runtime.health.port_check import probe_ports_until_open
from runtime.health.port_verdict import PortTarget
from runtime.health.probe_plan import ContainerChecks, HttpTarget
from runtime.health.probes import ProbeResult, ProbeRunner
from runtime.supervision.error_boundary import explain_unexpected_error, report_error
from runtime.supervision.restarts import run_with_restarts

NO_CHECK = "running; no health check is set"
_MIN_PAUSE_S = 0.1
_RETRY_S = 1.0
_WORST_FIRST = (
    Health.FAILED,
    Health.UNHEALTHY,
    Health.UNREADY,
    Health.STARTING,
    Health.DEGRADED,
    Health.HEALTHY,
    Health.NONE,
    Health.UNKNOWN,
)

VerdictCallback = Callable[[HealthVerdict], None]
"""A callback that receives each new health verdict for a container."""


async def run_probe_safely(task_id: str, probe: Awaitable[ProbeResult | None]) -> ProbeResult | None:
    """Await a probe. An unexpected exception is reported and counts as a failed probe."""
    try:
        return await probe
    except Exception as error:
        report_error(f"container {task_id}", error)
        return ProbeResult(explain_unexpected_error(error))


class Prober:
    """Runs the health, port and listener checks of this node's tasks in the background.

    `report` returns a task's results, even after its container has exited.

    A container's own checks (`service` is None) are tracked separately from the checks of each service that routes to
    it. The service name "" means the app's default service.

    `was_fenced` returns whether the node has fenced a task (dropped its network packets) since a time on trio's clock.
    A probe that failed during that time says nothing about the container, and is ignored.
    """

    def __init__(
        self,
        engine: Engine,
        *,
        now_s: Callable[[], float],
        was_fenced: Callable[[str, float], bool] = lambda task_id, since_s: False,
    ) -> None:
        self._was_fenced = was_fenced
        self.probes = ProbeRunner(engine)
        self._now_s = now_s
        self._scopes: dict[str, dict[str | None, trio.CancelScope]] = {}
        self._checkups: dict[str, dict[str | None, HealthAggregator]] = {}
        self._port_scopes: dict[str, trio.CancelScope] = {}
        self._listener_scopes: dict[str, trio.CancelScope] = {}
        self._notes: dict[str, HealthProbeRecord] = {}

    def start_checks(
        self,
        nursery: trio.Nursery,
        task_id: str,
        checks: ContainerChecks,
        *,
        since: HealthVerdict,
        changed: VerdictCallback,
        service: str | None = None,
    ) -> None:
        """Run a container's checks in `nursery` until `stop_checks` is called. The history is kept across restarts.

        `since` is the initial verdict: `make_initial_verdict` after a container start, or the last known verdict after
        a daemon restart.
        """
        self._cancel_checks(task_id, service)
        checkups = self._checkups.setdefault(task_id, {})
        before = checkups.get(service)
        history = () if before is None else before.history
        checkup = checkups[service] = HealthAggregator(checks, since=since, now_s=self._now_s(), history=history)
        scope = self._scopes.setdefault(task_id, {})[service] = trio.CancelScope()
        nursery.start_soon(self._supervise_checks, task_id, scope, checkup, checks, changed)

    def start_port_check(
        self,
        nursery: trio.Nursery,
        task_id: str,
        target: PortTarget,
        container: ContainerState,
        *,
        serves: bool,
        changed: VerdictCallback,
    ) -> None:
        """Probe a container's routed or published ports in `nursery`.

        Probing ends when they are open or `stop_checks` is called.
        """
        self.stop_port_check(task_id)
        scope = self._port_scopes[task_id] = trio.CancelScope()
        age_s = 0.0 if container.started_at_s is None else self._now_s() - container.started_at_s

        def tell(verdict: HealthVerdict) -> None:
            if not scope.cancel_called:
                if task_id not in self._checkups:
                    self.record_without_probe(
                        task_id, verdict.health if verdict.message else Health.NONE, verdict.message or NO_CHECK
                    )
                changed(verdict)

        async def check() -> None:
            with scope:
                run = partial(probe_ports_until_open, target, container, serves=serves, age_s=age_s, changed=tell)
                await run_with_restarts(f"container {task_id}", run)

        nursery.start_soon(check)

    def stop_port_check(self, task_id: str) -> None:
        if (scope := self._port_scopes.pop(task_id, None)) is not None:
            scope.cancel()

    def start_listener_check(
        self,
        nursery: trio.Nursery,
        task_id: str,
        container: ContainerState,
        wait: ReadinessPortWait | None,
        changed: Callable[[ListenerPollResult], None],
    ) -> None:
        """Poll a container's listening sockets in `nursery` until its ports have settled, or until `stop_checks`."""
        self._stop_listener_check(task_id)
        scope = self._listener_scopes[task_id] = trio.CancelScope()
        noted = None if wait is None else wait.make_waiting_verdict()

        def tell(result: ListenerPollResult) -> None:
            nonlocal noted
            if not scope.cancel_called:
                if result.waiting != noted and task_id not in self._checkups:
                    noted = result.waiting
                    self.record_without_probe(
                        task_id, noted.health if noted else Health.NONE, noted.message if noted else NO_CHECK
                    )
                changed(result)

        async def watch() -> None:
            age_s = 0.0 if container.started_at_s is None else self._now_s() - container.started_at_s
            await watch_listeners(container, wait, age_s=age_s, changed=tell)

        async def check() -> None:
            with scope:
                await run_with_restarts(f"container {task_id}", watch)

        nursery.start_soon(check)

    def _stop_listener_check(self, task_id: str) -> None:
        if (scope := self._listener_scopes.pop(task_id, None)) is not None:
            scope.cancel()

    def record_without_probe(self, task_id: str, health: Health, message: str) -> None:
        """Record a health state that did not come from a probe: the task has no check, or its run has failed."""
        record = HealthProbeRecord(self._now_s(), health, message)
        checkup = self._checkups.get(task_id, {}).get(None)
        if checkup is None:
            self._notes[task_id] = record
        else:
            checkup.record_without_probe(record)

    def stop_checks(self, task_id: str) -> None:
        """Stop all checks of a task, and forget the results of its services' checks."""
        self._cancel_checks(task_id, None)
        self.stop_port_check(task_id)
        self._stop_listener_check(task_id)
        for service in list(self._checkups.get(task_id, ())):
            if service is not None:
                self.stop_service_check(task_id, service)

    def stop_service_check(self, task_id: str, service: str) -> None:
        """Stop the check of a service, and forget its results."""
        self._cancel_checks(task_id, service)
        self._checkups.get(task_id, {}).pop(service, None)

    def _cancel_checks(self, task_id: str, service: str | None) -> None:
        scope = self._scopes.get(task_id, {}).pop(service, None)
        if scope is not None:
            scope.cancel()

    def forget_task(self, task_id: str) -> None:
        self.stop_checks(task_id)
        self._scopes.pop(task_id, None)
        self._checkups.pop(task_id, None)
        self._notes.pop(task_id, None)

    def report(self, task_id: str) -> HealthReport | None:
        """Return a task's combined check results, or None if there are none."""
        reports = [checkup.report() for checkup in self._checkups.get(task_id, {}).values()]
        if not reports:
            note = self._notes.get(task_id)
            if note is None:
                return None
            return HealthReport(health=note.health, last_check_s=note.timestamp_s, history=[note])
        history = sorted((record for report in reports for record in report.history), key=lambda r: -r.timestamp_s)
        return HealthReport(
            health=min((report.health for report in reports), key=_WORST_FIRST.index),
            last_check_s=max(report.last_check_s or 0.0 for report in reports) or None,
            consecutive_failures=max(report.consecutive_failures for report in reports),
            history=history[:HISTORY_LENGTH],
        )

    async def _supervise_checks(
        self,
        task_id: str,
        scope: trio.CancelScope,
        checkup: HealthAggregator,
        checks: ContainerChecks,
        changed: VerdictCallback,
    ) -> None:
        with scope:
            await run_with_restarts(
                f"container {task_id}", partial(self._run_checks, task_id, checkup, checks, changed)
            )

    async def _run_checks(
        self, task_id: str, checkup: HealthAggregator, checks: ContainerChecks, changed: VerdictCallback
    ) -> None:
        if checkup.awaits_post_start and not await self._run_post_start(task_id, checkup, checks, changed):
            return
        while due := checkup.due:
            if len(due) == 1:
                await self._probe_while_due(task_id, checkup, due[0], changed)
                continue
            async with trio.open_nursery() as nursery:
                for name in due:
                    nursery.start_soon(partial(self._probe_while_due, task_id, checkup, name, changed))

    async def _run_post_start(
        self, task_id: str, checkup: HealthAggregator, checks: ContainerChecks, changed: VerdictCallback
    ) -> bool:
        """Run the `post_start` action and return whether it succeeded. It is retried if the engine does not respond."""
        assert checks.post_start is not None
        while True:
            result = await run_probe_safely(task_id, self.probes.run(checks.post_start, awaits_server=True))
            if result is not None:
                changed(checkup.record_post_start(result.message, self._now_s()))
                return result.passed
            await trio.sleep(_RETRY_S)

    async def _probe_while_due(
        self, task_id: str, checkup: HealthAggregator, name: CheckName, changed: VerdictCallback
    ) -> None:
        """Run one check as long as it is due."""
        plan = checkup.get_probe_plan(name)
        target = plan.target
        while name in checkup.due:
            await trio.sleep(max(_MIN_PAUSE_S, checkup.pause_s(name, self._now_s())))
            began_at_s = trio.current_time()
            result = await run_probe_safely(task_id, self.probes.probe(target, timeout_s=plan.rules.timeout_s))
            if result is None or (not result.passed and self._was_fenced(task_id, began_at_s)):
                continue
            if result.passed and isinstance(target, HttpTarget):
                # Start with the accepted host next time, because Django mails its admins about each rejected one.
                target = replace(target, hosts=tuple(dict.fromkeys((result.host, *target.hosts))))
            before = checkup.verdict
            verdict = checkup.record_probe_result(name, result.message, self._now_s())
            if verdict != before:
                changed(verdict)
