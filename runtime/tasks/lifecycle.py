"""The state machine that reconciles one task's container with the cluster's desired state. Does no I/O.

It is level-triggered: each input updates what the lifecycle knows, and the next step follows from that knowledge alone,
so a lost or repeated event is harmless. At most one engine operation is in progress. Within one run of the container,
the task's state only moves forward; returning to an earlier state starts a new run with a higher `restart_count`. Every
report therefore satisfies `TaskStatus.follows`.
"""

from collections.abc import Mapping
from typing import Any, assert_never

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.container_findings import Findings
from consensus.model.namespace import format_for_command
from consensus.model.restart_policy import RestartPolicy
from consensus.model.service import ServiceCheck
from consensus.model.task import DesiredState, Health, Task, TaskState, TaskStatus
from runtime.engine.base import ContainerState
from runtime.health.aggregation import HealthVerdict, make_initial_verdict, make_verdict_after_pause
from runtime.health.probe_plan import ContainerChecks
from runtime.logs.removed_container import FormerContainer
from runtime.tasks import status_transitions as task_status
from runtime.tasks.container_exit import describe_exit, ran_s
from runtime.tasks.health_check_planning import ProbeTracker, plan_container_checks, plan_pre_stop_hook
from runtime.tasks.health_observations import HealthObservations
from runtime.tasks.lifecycle_effects import (
    CancelOperation,
    CreateContainer,
    Effect,
    EnsureImage,
    Forget,
    InspectContainer,
    Operation,
    RecordHealthFailure,
    Remove,
    ReportRemoved,
    ReportStatus,
    RetryAt,
    StartContainer,
    StopContainer,
)
from runtime.tasks.lifecycle_inputs import (
    AllowedActions,
    ContainerEvent,
    ContainerListed,
    EngineReachable,
    EngineUnreachable,
    FenceStateChanged,
    FileTransferChanged,
    HealthProbed,
    Input,
    ListeningPortsChecked,
    OperationCancelled,
    OperationFailed,
    OperationProgressed,
    OperationSucceeded,
    PortsProbed,
    ProcessExited,
    RegistryCredentialsChanged,
    TaskAssigned,
    TaskUnassigned,
    TimerFired,
)
from runtime.tasks.orphaned_container import identify_former_container
from runtime.tasks.restart_grace import RestartGrace, has_docker_style_check
from runtime.tasks.restart_policy import STEADY_AFTER_S, RestartTracker
from runtime.tasks.task_delays import TaskDelays

_ALIVE = ("running", "paused", "restarting")


class TaskLifecycle:
    """The state machine of one task. Only `handle` changes its state.

    Attributes:
        status: the task's latest status.
        container: the last known state of the container, or None if there is no container.
        operations: the number of operations started so far, which is also the latest operation's number.
    """

    def __init__(self, task_id: str) -> None:
        self.task_id = task_id
        self.status = TaskStatus()
        self.container: ContainerState | None = None
        self.operations = 0
        self._reported = self.status
        # Why the pending start is waiting. A different message in `status` means that the wait is over.
        self._awaited: OperationProgressed | None = None
        self._task: Task | None = None
        # Like `_task`, but kept after the cluster has dropped the task.
        self._last_task: Task | None = None
        self._ownership = ""
        self._spec: AppSpec | None = None
        self._service_checks: Mapping[str, ServiceCheck] = {}
        self._probe_hosts: tuple[str, ...] = ()
        self._has_mirrors = False
        self._must_complete = False
        self._restarts: RestartTracker | None = None
        self._permitted = AllowedActions(start=False, remove=False)
        # Whether the engine's containers have been listed. Only then does `container` being None mean that there is
        # none.
        self._listed = False
        # Whether a listing, rather than an event, showed that the container is gone. How it ended is then unknown.
        self._is_unlisted = False
        # Whether `container` is outdated, and must be inspected before the next decision.
        self._stale = False
        self._engine_away = False
        # Whether the image was pulled, and creating a container from it has not failed since.
        self._image_ready = False
        self._operation: Operation | None = None
        self._cancelling = False
        self._probes = ProbeTracker()
        # The cached checks, with the container state and spec that they were derived from.
        self._checks: tuple[ContainerState, tuple[AppSpec, tuple[str, ...]], ContainerChecks | None] | None = None
        # The results of the container's checks, and the messages of its services' checks.
        self._verdict = HealthVerdict(Health.UNKNOWN)
        self._service_messages: dict[str, str] = {}
        self._observations = HealthObservations()
        self._grace = RestartGrace()
        self._removed_reported = False
        # Whether the task had failed or was not serving when it was removed. If so, the end of its log is retained.
        self._has_failed = False
        self._pauses = TaskDelays()
        self._effects: list[Effect] = []

    @property
    def idle(self) -> bool:
        """Whether no operation is in progress. Only then is a container listing reliable for this task."""
        return self._operation is None

    @property
    def wanted(self) -> bool:
        return self._task is not None and self._task.wanted

    @property
    def _may_start(self) -> bool:
        """Whether the container may be started.

        While the cluster has no leader, starts are normally permitted. But a task that must never run twice at once
        waits for a leader, because the cluster may have moved it to another node.
        """
        once = self._is_job_task or self._has_mirrors or (self._spec is not None and self._spec.keep_lost)
        return self._permitted.start and (self._permitted.remove or not once)

    @property
    def _is_job_task(self) -> bool:
        """Whether the task belongs to a job run, and so is never restarted."""
        return self._task is not None and bool(self._task.run)

    def handle(self, item: Input, now_s: float) -> list[Effect]:
        """Apply one input, and return the effects to perform, in order. `now_s` may come from any monotonic clock."""
        self._effects = []
        self._apply_input(item, now_s)
        self._plan_next_step(now_s)
        if self.status != self._reported and self._task is not None and self._permitted.start:
            self._reported = self.status
            waits = self._awaited is not None and self._awaited.message == self.status.message
            self._effects.append(
                ReportStatus(self.status, self._awaited.waits_for if self._awaited and waits else None)
            )
        return self._effects

    def recover_effects(self, message: str) -> list[Effect]:
        """After `handle` has raised, return the effects that it had produced, plus a status report with `message`.

        The caller must perform these effects, because the lifecycle waits for the result of any operation that it has
        started.
        """
        effects, self._effects = self._effects, []
        self._set_message(message)
        if self.status != self._reported and self._task is not None and self._permitted.start:
            self._reported = self.status
            effects.append(ReportStatus(self.status, None))
        return effects

    # -- knowledge

    def _apply_input(self, item: Input, now_s: float) -> None:
        match item:
            case TaskAssigned():
                self._on_task_assigned(item)
            case TaskUnassigned():
                if self.wanted:
                    self._pauses.until_s = now_s
                self._task = None
            case AllowedActions():
                self._permitted = item
            case EngineUnreachable(reason):
                self._engine_away = True
                if self.wanted and self.status.state < TaskState.RUNNING:
                    self._set_message(f"the container engine does not respond: {reason}")
            case EngineReachable():
                if self._engine_away:
                    self._engine_away = False
                    self._pauses.cancel_retry_backoff()
            case RegistryCredentialsChanged():
                if self.status.state is TaskState.FAILED and self.container is None and not self._image_ready:
                    self._pauses.cancel_retry_backoff()
            case FileTransferChanged():
                self._pauses.cancel_retry_backoff()
            case FenceStateChanged(is_closed):
                self._observations.is_fenced = is_closed
                if not is_closed:
                    self._pauses.cancel_retry_backoff()
            case ProcessExited():
                is_running = self.status.state is TaskState.RUNNING and not isinstance(self._operation, StopContainer)
                if self.wanted and self._resumes_after_interruption and is_running:
                    self._mark_interrupted()
                    self._stale = True
            case ContainerListed(container):
                if self._operation is None:
                    self.container, self._listed, self._stale = container, True, False
                    self._is_unlisted = container is None
            case ContainerEvent():
                self._on_engine_event(item)
            case OperationSucceeded() if self._is_current_operation(item.number):
                self._on_operation_succeeded(item)
            case OperationFailed() if self._is_current_operation(item.number):
                self._on_operation_failed(item, now_s)
            case OperationCancelled() if self._is_current_operation(item.number):
                self._operation = None
            case OperationProgressed() if (
                self._is_current_operation(item.number) and self.status.state < TaskState.RUNNING
            ):
                self._awaited = item if item.waits_for is not None else None
                self._set_message(item.message, item.findings)
            case HealthProbed() if item.restart_count == self.status.restart_count:
                if self.status.state is TaskState.RUNNING:
                    self._on_health_probed(item, now_s)
            case PortsProbed() if item.restart_count == self.status.restart_count:
                self._observations.on_ports_probed(HealthVerdict(item.health, item.message, item.findings))
                if self.status.state is TaskState.RUNNING and not self.status.is_interrupted:
                    self._update_status(health=self._compute_health(now_s).health)
            case ListeningPortsChecked(result):
                self.status = self._observations.on_listeners_checked(self.status, result)
            case (
                OperationSucceeded()
                | OperationFailed()
                | OperationCancelled()
                | OperationProgressed()
                | HealthProbed()
                | PortsProbed()
                | TimerFired()
            ):
                pass
            case _:
                assert_never(item)

    def _is_current_operation(self, number: int) -> bool:
        return self._operation is not None and self._operation.number == number

    def _on_task_assigned(self, desired: TaskAssigned) -> None:
        task = desired.task
        # Start from the status that an earlier daemon reported; the engine shows what has changed since. That status
        # can arrive late: the local state replays old statuses until it has caught up, and a report that was in flight
        # when the daemon stopped is applied after its restart.
        if self._task is None or not self._permitted.start or not self.status.follows(task.status):
            self.status = self._reported = task.status
            self._verdict = self._observations.resume_from_reported_status(task.status)
        if self._task is not None and self._task.desired_state is not task.desired_state:
            self._pauses.until_s = 0.0
            if task.wanted:
                # A rollback has reinstated the replica whose files were being transferred.
                self._pauses, self._has_failed, self._removed_reported = TaskDelays(), False, False
        if not (task.wanted or task.run):
            self._has_failed = self._has_failed or task.failing or task_status.is_running_not_serving(task.status)
        self._task, self._spec, self._service_checks = task, desired.spec, desired.service_checks
        self._last_task, self._has_mirrors, self._probe_hosts = task, desired.has_mirrors, desired.probe_hosts
        self._ownership = desired.ownership
        self._observations.is_enabled, self._observations.awaited = desired.is_observed, desired.awaited_ports
        self._observations.reports_listening, self._must_complete = desired.reports_listening, desired.must_complete
        self._observations.expected = desired.expected_ports
        if self._restarts is None:
            self._restarts = RestartTracker(RestartPolicy(policy="no") if self._is_job_task else desired.spec.restart)

    def _on_health_probed(self, verdict: HealthProbed, now_s: float) -> None:
        served = self.status.serves
        if verdict.service is not None:
            # The app's own service, "", needs no name.
            parts = (verdict.service, verdict.message) if verdict.message else ()
            self._service_messages[verdict.service] = ": ".join(filter(None, parts))
            results = {**self.status.health_by_service, verdict.service: verdict.health}
            self._update_status(service_health=task_status.pack_service_health(results))
            return
        self._verdict = HealthVerdict(verdict.health, verdict.message, verdict.findings)
        spec = self._spec
        if spec is not None and self.container is not None and self._restarts_enabled and not self._is_one_shot_task:
            self._verdict = self._grace.append_grace_explanation(self._verdict, spec, self.container)
        self._update_status(health=self._compute_health(now_s).health)
        if (
            served
            and self._must_stop_as_unhealthy
            and spec is not None
            and (spec.pre_stop or spec.readiness_check) is not None
        ):
            # The container can still serve requests, so first let the replica leave its service's endpoints.
            self._effects.append(RetryAt(self._pauses.delay_restart(now_s + spec.drain_timeout_s)))

    def _compute_health(self, now_s: float) -> HealthVerdict:
        """Return the running container's health, combining its checks with the other observations."""
        if self._checks is None:
            return self._verdict
        container, _, checks = self._checks
        return self._observations.compute_reported_health(self._verdict, checks, container, now_s)

    def _on_engine_event(self, event: ContainerEvent) -> None:
        known = self.container
        if known is None or known.engine_id != event.engine_id or isinstance(self._operation, StopContainer | Remove):
            return
        if event.action == "destroy" and self._operation is None:
            self.container = None
        elif event.action == "start":
            # The event matters only if the container is not known to be running and this lifecycle did not start it.
            self._stale = self._stale or (self._operation is None and known.status not in _ALIVE)
        elif event.action in ("die", "destroy", "pause", "unpause"):
            self._stale = True

    def _on_operation_succeeded(self, item: OperationSucceeded) -> None:
        operation, self._operation = self._operation, None
        if isinstance(operation, EnsureImage):
            self._image_ready = True
            self._update_status(image_id=item.image_id, image_architecture="")
        elif isinstance(operation, StopContainer) and self.container is not None:
            self.container = replace(self.container, status="exited")
            # If the container will be restarted, its exit code is needed.
            self._stale = self.wanted
        else:
            self.container, self._is_unlisted = item.container, False

    def _on_operation_failed(self, item: OperationFailed, now_s: float) -> None:
        operation, self._operation = self._operation, None
        if item.container_gone:
            # The prune that removed the container may have removed its image, too.
            self.container, self._image_ready = None, False
            if isinstance(operation, InspectContainer | StopContainer | Remove):
                return
        if isinstance(operation, InspectContainer):
            self._stale = True
        if item.keeps_container and self.wanted:
            self._fail_until_container_is_removed(item.message, now_s)
            return
        if item.keeps_container and self._task is not None:
            # The removal is still retried after the cluster has dropped the task.
            self._report_removed()
        self._image_ready = self._image_ready and not isinstance(operation, CreateContainer)
        if item.not_now or not self.wanted or not isinstance(operation, EnsureImage | CreateContainer | StartContainer):
            self._set_message(item.message, item.findings)
            self._effects.append(RetryAt(self._pauses.delay_retry(now_s)))
            return
        self._mark_container_run_ended(TaskState.FAILED, item.message, item.findings)
        self._update_status(image_architecture=item.image_architecture)
        if item.unready or item.container_gone or isinstance(operation, EnsureImage):
            # As after a failed pull, nothing has run yet, so the restart policy does not matter.
            self._effects.append(RetryAt(self._pauses.delay_retry(now_s)))
        elif item.final:
            self._update_status(final=True)
        else:
            self._schedule_restart(now_s, failed=True)

    def _fail_until_container_is_removed(self, reason: str, now_s: float) -> None:
        """Report that the container cannot be recreated, because the old one keeps its name, and retry."""
        assert self._task is not None
        assert self._spec is not None
        restart = f"hivemind restart {format_for_command(self._task.app, self._spec.namespace)}"
        message = f"`{restart}` starts a new replica. This one needs a new container, but the old one is {reason}"
        self._mark_container_run_ended(TaskState.FAILED, message)
        self._effects.append(RetryAt(self._pauses.delay_retry(now_s)))

    def _schedule_restart(self, now_s: float, *, failed: bool, ran_s: float = 0.0) -> None:
        """After the container has ended, schedule its restart, or mark the status as final."""
        assert self._restarts is not None
        reason = self._restarts.explain_no_restart(failed=failed, restart_count=self.status.restart_count, now_s=now_s)
        if reason is None:
            pause_s = self._restarts.pause_s(ran_s=ran_s, now_s=now_s)
            self._effects.append(RetryAt(self._pauses.delay_restart(now_s + pause_s)))
        else:
            self._set_message("; ".join(filter(None, (self.status.message, reason))), self.status.list_findings())
            self._update_status(final=True)

    # -- decisions

    def _plan_next_step(self, now_s: float) -> None:
        if self._operation is not None:
            if isinstance(self._operation, EnsureImage) and not self.wanted and not self._cancelling:
                self._cancelling = True
                self._effects.append(CancelOperation(self._operation.number))
        elif self._listed and not self._engine_away:
            if self._stale and self.container is not None:
                if self._pauses.has_delay_elapsed(now_s):
                    self._stale = False
                    self._begin_operation(InspectContainer(self._next_operation_number(), self.container.engine_id))
            elif self.wanted:
                self._step_toward_running(now_s)
            else:
                self._step_toward_removal(now_s)

    def _step_toward_running(self, now_s: float) -> None:
        container, state = self.container, self.status.state
        # A local state that has not caught up can contain old tasks, whose containers were removed with their apps.
        if (self._is_job_task and state.terminal) or (container is None and not self._permitted.start):
            return
        if container is not None and container.status == "paused":
            self._on_container_paused(container, now_s)
        elif container is not None and container.status in _ALIVE:
            self._on_container_running(container, now_s)
            if self._may_start and self._must_stop_as_unhealthy and self._pauses.has_delay_elapsed(now_s):
                self._begin_container_stop(container)
        elif state is TaskState.RUNNING and self._resumes_after_interruption and self._was_interrupted:
            self._mark_interrupted()
            if self._may_start and self._pauses.has_delay_elapsed(now_s):
                self._resume_after_interruption(container)
        elif state is TaskState.RUNNING or task_status.exited_before_seen_running(
            self.status, container, once=self._is_job_task
        ):
            self._on_container_exited(container, now_s)
        elif self._may_start and self._pauses.has_delay_elapsed(now_s) and not self.status.final:
            self._pull_create_or_start(container)

    @property
    def _restarts_enabled(self) -> bool:
        """Whether the restart policy allows restarts."""
        return self._restarts is not None and self._restarts.policy_allows_restarts()

    @property
    def _resumes_after_interruption(self) -> bool:
        """Whether a container that stopped with its engine or machine is started again as part of the same run.

        The restart policy covers only programs that exit on their own. If the node stayed down, the cluster would
        replace the replica whatever the policy. So the replica is also restarted when the node comes back.
        """
        return self._task is not None and not self._is_job_task

    @property
    def _was_interrupted(self) -> bool:
        """Whether the container, which no longer runs, stopped with its engine or machine.

        A prune removes the engine's record of that. So a container that vanished unobserved counts as interrupted.
        """
        if self.container is None:
            return self._is_unlisted or self.status.is_interrupted
        return self.container.interrupted

    def _resume_after_interruption(self, container: ContainerState | None) -> None:
        if container is not None:
            self._begin_container_start(container)
            return
        self.status, self._image_ready = task_status.mark_recreating(self.status), False
        self._pull_create_or_start(None)

    def _mark_interrupted(self) -> None:
        self._stop_probes()
        self.status = task_status.mark_interrupted(self.status)

    @property
    def _must_stop_as_unhealthy(self) -> bool:
        """Whether the container is unhealthy and must be stopped, so that it can be restarted.

        After a failed `post_start` it is stopped even if it will not be restarted.
        """
        is_due = self.status.health is Health.UNHEALTHY and not self._grace.is_active
        return is_due and ((self._restarts_enabled and not self._is_one_shot_task) or self._failed_post_start)

    @property
    def _is_one_shot_task(self) -> bool:
        """Whether the task is a one-off, such as a migration, for which only the exit code counts.

        Its health check is ignored, because a migration often inherits the check that its image defines for the server.
        """
        return self._must_complete and self._spec is not None and has_docker_style_check(self._spec)

    @property
    def _failed_post_start(self) -> bool:
        return self._verdict.awaits_post_start

    def _begin_container_start(self, container: ContainerState) -> None:
        assert self._spec is not None
        self._begin_operation(
            StartContainer(self._next_operation_number(), container.engine_id, self.task_id, self._spec)
        )

    def _pull_create_or_start(self, container: ContainerState | None) -> None:
        assert self._task is not None
        assert self._spec is not None
        if container is None and not self._image_ready:
            # After a failed pull, the status stays FAILED, with the reason, until a pull succeeds.
            if self.status.state < TaskState.PREPARING:
                self.status = task_status.enter_state(self.status, TaskState.PREPARING)
            spec = self._spec
            self._begin_operation(
                EnsureImage(self._next_operation_number(), spec.pinned_image, spec.pull_policy, spec.namespace)
            )
            return
        self.status = task_status.enter_state(self.status, TaskState.STARTING)
        if container is None:
            self._begin_operation(CreateContainer(self._next_operation_number(), self._task, self._spec))
        elif container.status == "dead":
            self._begin_operation(Remove(self._next_operation_number(), container.engine_id))
        else:
            self._update_status(engine_id=container.engine_id)
            self._begin_container_start(container)

    def _on_container_paused(self, container: ContainerState, now_s: float) -> None:
        """Stop the checks of a paused container. They would fail, and the restart would undo the person's pause."""
        if task_status.has_container_started_since(self.status, container):
            self._on_container_running(container, now_s)
        self._stop_probes()
        if not self._verdict.awaits_post_start:
            self._verdict = HealthVerdict(Health.UNREADY)
        self.status = task_status.mark_paused(self.status, self._verdict.findings)

    def _on_container_running(self, container: ContainerState, now_s: float) -> None:
        assert self._spec is not None
        inputs = self._spec, self._probe_hosts
        if self._checks is None or self._checks[0] is not container or self._checks[1] != inputs:
            self._checks = container, inputs, plan_container_checks(self._spec, container, self._probe_hosts)
        checks = self._checks[2]
        if task_status.has_container_started_since(self.status, container):
            self._verdict, self._service_messages, self._grace = make_initial_verdict(checks), {}, RestartGrace()
            service_health = dict.fromkeys(self._service_checks, Health.STARTING)
            self.status = task_status.mark_started(self.status, container, self._verdict.health, service_health)
            self._effects += self._observations.on_start(self.status.unexpected_restarts, now_s)
        elif self._verdict.health is Health.UNREADY and not self._verdict.findings and not self._probes.is_probing:
            # No check has failed, so the container was paused, possibly under an earlier daemon.
            self._verdict = make_verdict_after_pause(checks)
        elif self._service_checks.keys() != (known := self.status.health_by_service).keys():
            # A service check was added or removed. The task serves until a new check finds it unhealthy.
            results = {name: known.get(name, Health.HEALTHY) for name in self._service_checks}
            self._update_status(service_health=task_status.pack_service_health(results))
        run = self.status.restart_count
        self._effects += self._observations.plan_required_port_probes(self._verdict, checks, container, run)
        self._effects += self._observations.plan_listening_ports_monitor(self.status, self._spec, checks, container)
        verdict = self._compute_health(now_s)
        if self._restarts_enabled:
            self._effects += self._grace.update(self._verdict, self._spec, container, now_s)
        message = verdict.message
        if self._service_checks and not message:
            message = next(filter(None, map(self._service_messages.get, self._service_checks)), "")
        self._set_message(message, verdict.findings)
        self._update_status(
            health=verdict.health,
            engine_id=container.engine_id,
            ip_address=container.address,
            ip6_address=container.address6,
            port_map=dict(container.port_map),
        )
        self._effects += self._probes.sync_container_probes(checks, run, verdict if checks is None else self._verdict)
        self._effects += self._probes.sync_service_probes(self._service_checks, container, self._spec, self.status)

    def _on_container_exited(self, container: ContainerState | None, now_s: float) -> None:
        if container is None:
            self._mark_container_run_ended(TaskState.FAILED, "the container was removed outside of hivemind")
            self._schedule_restart(now_s, failed=True)
            return
        unhealthy = self._must_stop_as_unhealthy
        failed = unhealthy or container.exit_code != 0 or bool(container.error) or container.interrupted
        is_limited = self._spec is not None and self._spec.resources.memory_limit is not None
        message = self.status.message if unhealthy else describe_exit(container, has_memory_limit=is_limited)
        if unhealthy and not self._failed_post_start:
            message = f"unhealthy: {message}"
        is_crash = failed and not unhealthy and not container.interrupted
        self._observations.on_exit(message, ran_s=ran_s(container), is_crash=is_crash)
        self._mark_container_run_ended(TaskState.FAILED if failed else TaskState.COMPLETED, message)
        # The container may have exited before the agent saw it run, so its status can lack a start time.
        started_at_s = container.started_at_s or self.status.started_at_s
        self._update_status(
            exit_code=container.exit_code, started_at_s=started_at_s, finished_at_s=container.finished_at_s
        )
        self._schedule_restart(now_s, failed=failed, ran_s=0.0 if unhealthy else ran_s(container))
        # Supervisors such as s6 exit with 0 when their program fails to start, so the exit code alone is no proof.
        has_worked = ran_s(container) >= STEADY_AFTER_S and self._compute_health(now_s).health.serves
        if has_worked and not failed and not self.status.final:
            self._update_status(excused_restarts=self.status.restart_count + 1)

    def _step_toward_removal(self, now_s: float) -> None:
        if not self._permitted.remove:
            return
        container = self.container
        keep_stopped = self._task is not None and self._task.desired_state is DesiredState.STOPPED
        if keep_stopped and (container is None or container.status not in _ALIVE):
            self._enter_stop_state(TaskState.STOPPED)
        elif container is None:
            self._stop_probes()
            if self._task is None:
                self._effects.append(Forget())
            else:
                self._report_removed()
        elif self._pauses.has_delay_elapsed(now_s) and (
            container.status not in _ALIVE or self._has_drain_timeout_passed(now_s)
        ):
            if container.status in _ALIVE:
                self._enter_stop_state(TaskState.STOPPING)
                self._begin_container_stop(container)
            else:
                self._enter_stop_state(TaskState.STOPPED)
                is_lost_attempt = self._task is None and self._last_task is not None and bool(self._last_task.run)
                failed = self.task_id if self._has_failed or is_lost_attempt else ""
                self._begin_operation(
                    Remove(self._next_operation_number(), container.engine_id, failed, self._log_retention_metadata)
                )

    def _report_removed(self) -> None:
        if not self._removed_reported:
            self._removed_reported = True
            self._effects.append(ReportRemoved())

    @property
    def _log_retention_metadata(self) -> FormerContainer | None:
        """The task metadata under which the container's log is retained after removal.

        If the cluster dropped the task before this daemon started, the metadata comes from the container's labels.
        """
        if self._last_task is not None and self._spec is not None:
            task = replace(self._last_task, id=self.task_id, status=self.status)
            return FormerContainer(task=task, namespace=self._spec.namespace, ownership=self._ownership)
        return None if self.container is None else identify_former_container(self.task_id, self.container)

    def _has_drain_timeout_passed(self, now_s: float) -> bool:
        """Return whether the drain timeout has passed since the task left its service's endpoints.

        Until then the container keeps running, so that requests in flight can complete. This also applies to a task
        that the cluster dropped while this daemon was hung, because this node's proxy and firewall rules kept sending
        it requests.
        """
        # The replica may still get requests through some services, even if another service's check fails.
        serves = self.status.serves or (self.status.health.serves and isinstance(self.status.service_health, dict))
        drain_s = self._spec.drain_timeout_s if serves and self._spec is not None else 0
        until_s = self._pauses.get_or_start_drain_end_s(now_s, drain_s)
        if now_s < until_s:
            self._effects.append(RetryAt(until_s))
        return now_s >= until_s

    # -- steps

    def _next_operation_number(self) -> int:
        self.operations += 1
        return self.operations

    def _begin_operation(self, operation: Operation) -> None:
        self._operation, self._cancelling = operation, False
        self._effects.append(operation)

    def _begin_container_stop(self, container: ContainerState) -> None:
        # Stop the probes first, so that a passing check cannot bring traffic back.
        self._stop_probes()
        grace_s = pre_stop = None
        if self._spec is not None:
            grace_s = self._spec.stop_grace_period_s
            pre_stop = plan_pre_stop_hook(self._spec, container, self._probe_hosts)
        self._begin_operation(StopContainer(self._next_operation_number(), container.engine_id, grace_s, pre_stop))

    def _update_status(self, **changes: Any) -> None:
        self.status = replace(self.status, **changes)

    def _set_message(self, message: str, findings: Findings = ()) -> None:
        self.status = task_status.with_message(self.status, message, findings)

    def _enter_stop_state(self, state: TaskState) -> None:
        self._stop_probes()
        self.status = task_status.enter_stop_state(self.status, state)

    def _mark_container_run_ended(self, state: TaskState, message: str, findings: Findings = ()) -> None:
        self._stop_probes()
        self.status = task_status.mark_ended(self.status, state, message, findings)
        if self.status.state is TaskState.FAILED:
            self._effects.append(RecordHealthFailure(message))

    def _stop_probes(self) -> None:
        self._observations.on_probes_stopped()
        self._effects += self._probes.stop_all_probes()
