"""Combines a container's health checks with passive observations, such as closed ports and crash loops."""

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.container_findings import ABOUT_PORTS, FindingKind, TaskFinding
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.queries.apps.awaited_ports import AwaitedPorts
from consensus.queries.apps.expected_ports import ExpectedPorts
from runtime.engine.base import ContainerState
from runtime.health.aggregation import HealthVerdict, restore_verdict_from_status
from runtime.health.inferred_ports import ListenerPollResult, plan_port_wait
from runtime.health.port_verdict import PORTS_OPEN_VERDICT, PortTarget, make_unprobed_verdict
from runtime.health.probe_plan import ContainerChecks
from runtime.tasks.container_spec import read_image_ports
from runtime.tasks.lifecycle_effects import Effect, RetryAt, StartListeningPortsMonitor, StartPortCheck, StopPortCheck
from runtime.tasks.restart_policy import STEADY_AFTER_S

_CRASH_LOOP_MIN_RESTARTS = 2
"""The restart count at which crashes start to count as a crash loop."""
_MAX_CRASH_RUN_S = 60.0
"""A failure after a longer run than this does not count towards a crash loop."""
FENCED = HealthVerdict(
    Health.DEGRADED,
    "fenced: its traffic is paused until the leader renews the lease on its volumes",
    (TaskFinding(FindingKind.FENCED),),
)


class HealthObservations:
    """Tracks whether one task listens on its required ports, and whether its container is in a crash loop.

    Attributes:
        is_enabled: whether the cluster's feature level supports these findings and the health value `none`.
        awaited: the ports that the container must listen on, according to the cluster state.
        is_fenced: whether the kernel drops the replica's packets, because a lease on its volumes has expired.
        reports_listening: whether the cluster needs to know if the container listens on any port.
        expected: what is known about the container's other ports. None unless the cluster needs `TaskStatus.ports`.
    """

    def __init__(self) -> None:
        self.is_enabled = False
        self.awaited: AwaitedPorts | None = None
        self.is_fenced = False
        self.reports_listening = False
        self.expected: ExpectedPorts | None = None
        # Whether the running listener check reports port numbers. None if no such check is running.
        self._checks_listeners: bool | None = None
        # Whether this run has finished waiting for its inferred ports, and the health to report during that wait.
        self._has_waited = False
        self._inferred: HealthVerdict | None = None
        # Whether a run exited cleanly during that wait, like a worker with a time limit.
        self._needs_no_port = False
        # The result of the port probes. None until the first result in this run.
        self._ports: HealthVerdict | None = None
        self._probed: PortTarget | None = None
        # The exit reason and duration in seconds of the last run, if it crashed.
        self._crash: tuple[str, float] | None = None
        self._loop_message = ""
        self._loops_until_s = 0.0

    def resume_from_reported_status(self, status: TaskStatus) -> HealthVerdict:
        """Resume from a status that an earlier daemon reported. Return the health check result that it implies."""
        runs = status.state is TaskState.RUNNING
        is_closed = runs and status.find(*ABOUT_PORTS) is not None
        reported = HealthVerdict(status.health, status.message, status.list_findings())
        ports = reported if is_closed else PORTS_OPEN_VERDICT if status.health.serves else None
        if ports != self._ports:
            # Restart the probes, because they may have finished with a different result.
            self._ports, self._probed = ports, None
        if runs and status.health.serves:
            self._has_waited, self._inferred = True, None
        elif self._checks_listeners is None:
            self._has_waited = False
        is_doubted = runs and status.find(FindingKind.CRASH_LOOP, FindingKind.FENCED) is not None
        if is_closed or status.health is Health.NONE or is_doubted:
            return HealthVerdict(Health.HEALTHY)
        return restore_verdict_from_status(status)

    def on_exit(self, reason: str, *, ran_s: float, is_crash: bool) -> None:
        self._crash = (reason, ran_s) if is_crash and ran_s < _MAX_CRASH_RUN_S else None
        if self._inferred is not None and not is_crash:
            self._needs_no_port, self._inferred = True, None

    def on_start(self, restart_count: int, now_s: float) -> list[Effect]:
        """Record that the container has started a new run.

        In a crash loop, the container counts as degraded until it has run twice as long as last time, and for at least
        `STEADY_AFTER_S`.
        """
        crash, self._crash, self._loops_until_s = self._crash, None, 0.0
        self._ports = self._probed = None
        self._checks_listeners, self._has_waited, self._inferred = None, False, None
        if crash is None or restart_count < _CRASH_LOOP_MIN_RESTARTS or not self.is_enabled:
            return []
        reason, ran_s = crash
        self._loop_message = f"keeps crashing: restarted {restart_count} times, last {reason}"
        self._loops_until_s = now_s + max(STEADY_AFTER_S, 2 * ran_s)
        return [RetryAt(self._loops_until_s)]

    def on_ports_probed(self, verdict: HealthVerdict) -> None:
        self._ports = verdict

    def on_probes_stopped(self) -> None:
        self._probed, self._checks_listeners = None, None

    def on_listeners_checked(self, status: TaskStatus, result: ListenerPollResult) -> TaskStatus:
        """Return `status` updated with a listener check's result.

        A replica that has ever listened counts as a server.
        """
        self._inferred = None if self._has_waited else result.waiting
        self._has_waited = self._inferred is None
        self._needs_no_port &= not result.ports
        if result.listens is None:
            return status
        return replace(
            status,
            listens=(status.listens or result.listens) if self.reports_listening else status.listens,
            ports=status.ports if self.expected is None else result.ports,
        )

    def plan_listening_ports_monitor(
        self, status: TaskStatus, spec: AppSpec, checks: ContainerChecks | None, container: ContainerState
    ) -> list[Effect]:
        """Return the effects that start monitoring this run's listening ports, if the cluster needs them.

        Also start waiting for the container to listen on its inferred ports, such as those that its image exposes.
        """
        expected, wait = self.expected, None
        reports_ports = expected is not None
        if self._checks_listeners == reports_ports:
            return []
        if expected is not None and not (self._has_waited or self._needs_no_port):
            is_disabled = spec.health_check is not None and spec.health_check.disable
            wait = plan_port_wait(
                expected,
                read_image_ports(container.labels),
                has_check=is_disabled or _has_any_check(checks),
                has_awaited=self.awaited is not None,
            )
        self._has_waited, self._inferred = wait is None, None if wait is None else wait.make_waiting_verdict()
        if not reports_ports and (not self.reports_listening or status.listens):
            return []
        self._checks_listeners = reports_ports
        return [StartListeningPortsMonitor(container, wait)]

    def plan_required_port_probes(
        self, own: HealthVerdict, checks: ContainerChecks | None, container: ContainerState, run: int
    ) -> list[Effect]:
        """Return the effects that start or stop probing the required ports. Probing starts once the checks pass."""
        target = self._find_ports_to_probe(checks, container)
        if target == self._probed or (target is not None and not own.health.serves):
            return []
        serves = self._evaluate_ports(target).health.serves
        if self._probed is not None:
            # The last verdict is about other ports.
            self._ports = PORTS_OPEN_VERDICT if serves or target is None else None
        self._probed = target
        return [StopPortCheck() if target is None else StartPortCheck(run, target, container, serves)]

    def compute_reported_health(
        self, own: HealthVerdict, checks: ContainerChecks | None, container: ContainerState, now_s: float
    ) -> HealthVerdict:
        """Return the health to report to the cluster. `own` is the result of the container's own checks."""
        if not self.is_enabled or not own.health.serves:
            return own
        ports = self._evaluate_ports(self._find_ports_to_probe(checks, container))
        if self._inferred is not None and ports.health.serves:
            ports = self._inferred
        if self.is_fenced and ports.health.serves:
            # The replica stays among the endpoints, so that a late lease renewal only delays its clients.
            return FENCED
        if now_s < self._loops_until_s and ports.health is not Health.UNREADY:
            # A wait for a port takes precedence, because a daemon that adopts the container must see it in the status.
            looping = HealthVerdict(Health.DEGRADED, self._loop_message, (TaskFinding(FindingKind.CRASH_LOOP),))
            return looping if ports.health.serves else ports
        if ports != PORTS_OPEN_VERDICT:
            return ports
        return own if _has_continuous_check(checks) else HealthVerdict(Health.NONE)

    def _evaluate_ports(self, target: PortTarget | None) -> HealthVerdict:
        if target is None:
            return PORTS_OPEN_VERDICT
        return self._ports or (
            make_unprobed_verdict(target.ports) if target.ports.holds_traffic else PORTS_OPEN_VERDICT
        )

    def _find_ports_to_probe(self, checks: ContainerChecks | None, container: ContainerState) -> PortTarget | None:
        """Return the ports to probe, or None.

        If the container has a health check, its published ports are not probed. A port that the reverse proxy routes to
        is always probed.
        """
        awaited = self.awaited
        if awaited is None or container.address is None or (_has_any_check(checks) and not awaited.is_routed):
            return None
        return PortTarget(awaited, container.address, container.port_map)


def _has_any_check(checks: ContainerChecks | None) -> bool:
    """Return whether a health, readiness or startup check decides when the container is ready."""
    return _has_continuous_check(checks) or (checks is not None and checks.startup is not None)


def _has_continuous_check(checks: ContainerChecks | None) -> bool:
    """Return whether the container has a health or readiness check, which run for its whole lifetime."""
    return checks is not None and (checks.health is not None or checks.readiness is not None)
