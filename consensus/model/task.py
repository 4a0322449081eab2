"""Tasks, the unit of scheduling: a replica of an app, or one attempt of a job or hook run.

The API calls tasks containers. As in SwarmKit (design/task_model.md), each field has a single writer: the leader writes
`node_id`, `desired_state` and `placement_message`, and the node's agent writes `status`.
"""

import enum
from collections.abc import Mapping

from msgspec import Struct, field
from msgspec.structs import replace

from consensus.model.container_findings import ABOUT_PORTS, FindingKind, Findings, TaskFinding
from consensus.model.legacy_messages import parse_task_findings, parse_wait_reason
from consensus.model.migration_record import MigrationRun
from consensus.model.namespace import strip_namespace
from consensus.model.task_wait_reasons import Wait

NETWORK_HOLDER = "_network"
"""The name of the container that holds a replica's network namespace. User-chosen names cannot start with an
underscore.
"""


class TaskState(enum.IntEnum):
    """The lifecycle state of a task. For a given `restart_count`, the value never decreases."""

    PENDING = 0
    ASSIGNED = 10
    PREPARING = 20
    STARTING = 30
    RUNNING = 40
    STOPPING = 50
    STOPPED = 60
    COMPLETED = 70
    FAILED = 80
    LOST = 90

    @property
    def api_name(self) -> str:
        """The lowercase name, as used in the API's `status` field."""
        return self.name.lower()

    @property
    def terminal(self) -> bool:
        return self >= TaskState.STOPPED


class DesiredState(enum.IntEnum):
    """The desired state of a task. STOPPED stops the container but keeps its log; REMOVED also removes it."""

    RUNNING = 0
    STOPPED = 5
    REMOVED = 10


class Health(enum.StrEnum):
    """The health of a task, as determined by its probes.

    `NONE`: the task is serving and has no health check; below feature level 4 this is reported as `HEALTHY`.
    `DEGRADED`: it is serving, but its last probe failed, it keeps crashing, or a port is closed. `UNREADY`: the
    readiness check is failing or a port is closed, which only stops requests from being sent to it. `FAILED`: the task
    exited with an error or could not start.
    """

    UNKNOWN = "unknown"
    STARTING = "starting"
    HEALTHY = "healthy"
    NONE = "none"
    DEGRADED = "degraded"
    UNREADY = "unready"
    UNHEALTHY = "unhealthy"
    FAILED = "failed"

    @property
    def serves(self) -> bool:
        """Whether a task with this health receives requests."""
        return self in (Health.HEALTHY, Health.NONE, Health.DEGRADED)


class TaskStatus(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task's observed status, as reported by the node's agent.

    Attributes:
        health: the result of the app's own health check.
        service_health: the result of the service's health check; None if the service has none. If additional services
            of the app have checks, the results by service name, with "" for the app's own service.
        ip6_address: the IPv6 address, if the overlay network has IPv6.
        port_map: maps each container port to the port at `ip_address`.
        image_architecture: the image's architecture, set if the node cannot run it.
        final: whether the task has ended and its restart policy will not start it again.
        findings: the machine-readable form of `message`; see `list_findings`. None if there is no message, and below
            feature level 5.
        excused_restarts: the value of `restart_count` just after the last clean exit. A clean exit is exit code 0 after
            a steady run. Restarts up to this count are not failures. 0 below feature level 6.
        listens: whether the replica has listened on a port that other containers can reach. None if this was not
            checked (consensus/queries/rollouts/singleton_services.py).
        ports: the first few TCP ports on which other containers can reach the replica. None if they were not checked
            (consensus/queries/apps/expected_ports.py).
    """

    state: TaskState = TaskState.PENDING
    restart_count: int = 0
    health: Health = Health.UNKNOWN
    service_health: Health | dict[str, Health] | None = None
    message: str = ""
    engine_id: str | None = None
    image_id: str | None = None
    image_architecture: str = ""
    ip_address: str | None = None
    ip6_address: str | None = None
    port_map: dict[int, int] = field(default_factory=dict)
    exit_code: int | None = None
    started_at_s: float | None = None
    finished_at_s: float | None = None
    final: bool = False
    findings: Findings | None = None
    excused_restarts: int = 0
    listens: bool | None = None
    ports: tuple[int, ...] | None = None

    @property
    def is_interrupted(self) -> bool:
        """Whether the container stopped with its engine or machine, and has not been started again yet."""
        return self.state is TaskState.RUNNING and self.health is Health.UNKNOWN

    @property
    def unexpected_restarts(self) -> int:
        """The number of restarts since the last clean exit, not counting the restart that followed that exit."""
        return max(0, self.restart_count - self.excused_restarts)

    @property
    def is_restarting_cleanly(self) -> bool:
        """Whether the container is restarting after a clean exit, as a worker with a time limit does."""
        if self.state is TaskState.COMPLETED:
            return self.excused_restarts > self.restart_count
        return 0 < self.excused_restarts == self.restart_count and (
            self.state < TaskState.RUNNING or self.worst_health is Health.STARTING
        )

    def list_findings(self) -> Findings:
        """Return the diagnosed problems, parsing them from the message if an older node reported the status."""
        return parse_task_findings(self.message) if self.findings is None else self.findings

    def find(self, *kinds: FindingKind) -> TaskFinding | None:
        """Return the first finding of one of these kinds, or None."""
        return next((each for each in self.list_findings() if each.kind in kinds), None) if self.message else None

    def is_port_closed(self, port: int) -> bool:
        """Return whether the node has observed that nothing listens on the container's `port`."""
        finding = self.find(*ABOUT_PORTS)
        return finding is not None and any(first <= port <= last for first, last in finding.ports)

    @property
    def worst_health(self) -> Health:
        """The worst result among the health checks of the app and its services."""
        own, service = self.health, self.service_health
        if isinstance(service, dict):
            service = min(service.values(), key=lambda health: (health.serves, health is Health.HEALTHY))
        if service is None or not own.serves:
            return own
        return own if service is Health.HEALTHY and own is not Health.NONE else service

    @property
    def listens_on_wrong_port(self) -> bool:
        """Whether the running program listens on a different port than its routes or published ports target."""
        return self.state is TaskState.RUNNING and self.find(FindingKind.WRONG_PORT) is not None

    @property
    def keeps_crashing(self) -> bool:
        """Whether the container is currently running but is in a crash loop."""
        return self.state is TaskState.RUNNING and self.find(FindingKind.CRASH_LOOP) is not None

    @property
    def health_by_service(self) -> Mapping[str, Health]:
        """The service health check results by service name, with "" for the app's own service."""
        if self.service_health is None:
            return {}
        return self.service_health if isinstance(self.service_health, dict) else {"": self.service_health}

    @property
    def serves(self) -> bool:
        """Whether the container is running and healthy enough to receive requests."""
        return self.state is TaskState.RUNNING and self.worst_health.serves

    @property
    def lets_replica_serve(self) -> bool:
        """Whether this sidecar or init container is running normally or has completed successfully."""
        return (self.state is TaskState.RUNNING and self.serves) or (self.final and self.state is TaskState.COMPLETED)

    @property
    def has_side_container_failed(self) -> bool:
        """Whether this sidecar or init container exited with an error, was restarted or is unhealthy.

        Earlier failures of an init container do not count once it has completed.
        """
        if self.state is TaskState.COMPLETED:
            return False
        return self.state is TaskState.FAILED or self.unexpected_restarts > 0 or self.health is Health.UNHEALTHY

    def follows(self, other: TaskStatus) -> bool:
        """Return whether this status may replace `other`, because (restart count, state) has not gone backwards."""
        return (self.restart_count, self.state) >= (other.restart_count, other.state)


class Task(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One replica of an app, or one attempt of a job or hook run.

    Attributes:
        app: the app's name; for an attempt, the owner of its run.
        revision: the log index at which the spec was stored. (app, revision) is the key of the spec.
        placement_message: why the task has not been assigned a node.
        serving_since_s: when the task last began to serve; None while it is not serving. A restart after a clean exit
            does not reset it.
        first_served_at_s: when the task first began to serve, if it has stopped serving since; from feature level 6 on.
        run: the id of the run that this task is an attempt of; "" for a replica. An attempt starts only once, and stays
            on its node until the run is deleted.
        bound_to: the only node on which the task may run; "" for any node.
        waits_for: what delays the task's scheduling although a node fits, or delays the start of its prepared
            container. `placement_message` or `status.message` has the same information as text.
        containers: the statuses of the init containers and sidecars, by name. `status` is the main container's status.
            The network container `NETWORK_HOLDER` is included while `status` does not have the replica's address.
        migration: what the task adds to the migration records when it starts; None unless it is a placed migration.
        failover_from: the lost node whose host paths the replica may leave behind; "" if it must wait for them.
        created_index: see `Moment`; only a replica has it.
        discards_files: whether a user has deleted its app together with the files in its container; from feature
            level 9 on.
    """

    id: str
    app: str
    slot: int
    revision: int
    generation: int
    created_at_s: float
    node_id: str | None = None
    desired_state: DesiredState = DesiredState.RUNNING
    placement_message: str = ""
    status: TaskStatus = TaskStatus()
    serving_since_s: float | None = None
    run: str = ""
    bound_to: str = ""
    waits_for: Wait | None = None
    containers: dict[str, TaskStatus] = field(default_factory=dict)
    first_served_at_s: float | None = None
    migration: MigrationRun | None = None
    failover_from: str = ""
    created_index: int = 0
    discards_files: bool = False

    def with_health_for_service(self, service: str) -> Task:
        """Return a copy of the task whose service health is only the check result for `service`.

        The results of other services are dropped. "" stands for the app's default service.
        """
        results = self.status.health_by_service
        if not results or results.keys() == {service}:
            return self
        health = results.get(service)
        return replace(self, status=replace(self.status, service_health=health))

    @property
    def wanted(self) -> bool:
        return self.desired_state is DesiredState.RUNNING

    @property
    def addresses(self) -> tuple[str | None, str | None]:
        """The replica's (IPv4, IPv6) addresses, available even while only init containers or sidecars are running."""
        status = self.containers.get(NETWORK_HOLDER, self.status)
        return (None, None) if status.state.terminal else (status.ip_address, status.ip6_address)

    @property
    def awaits_address(self) -> bool:
        """Whether a container of the task is running or may start at any moment, but its address is not yet known."""
        may_run = (
            self.wanted and not self.is_finished_job_attempt and not self.status.final
        ) or not self.status.state.terminal
        return self.node_id is not None and may_run and self.addresses[0] is None

    @property
    def is_unschedulable(self) -> bool:
        """Whether the task is unschedulable: no node fits, and it is not waiting for another task to free capacity."""
        return self.node_id is None and bool(self.placement_message) and self.wait is None

    @property
    def wait(self) -> Wait | None:
        """Why the task is not starting although a node fits. Parsed from the message for rows of older versions."""
        return self.waits_for or parse_wait_reason(
            self.placement_message if self.node_id is None else self.status.message
        )

    @property
    def is_finished_job_attempt(self) -> bool:
        """Whether this is a finished attempt of a run, which uses no resources except disk space."""
        return bool(self.run) and self.status.state.terminal

    @property
    def has_completed(self) -> bool:
        """Whether the container has exited with code 0 and will not be restarted."""
        return self.status.final and self.status.state is TaskState.COMPLETED

    @property
    def is_completion_placeholder(self) -> bool:
        """Whether the task is a placeholder for an earlier success of a one-shot app, and never had a container."""
        return self.has_completed and self.node_id is None and self.status.started_at_s is None

    @property
    def health(self) -> Health:
        """The combined health of all the task's containers.

        A failed sidecar or init container makes the task unhealthy, and an unready one makes it unready.
        """
        own = self.status.worst_health
        if not self.containers or not own.serves or self.first_unhealthy_side_container is None:
            return own
        other = self.containers[self.first_unhealthy_side_container]
        if other.state is TaskState.FAILED or other.worst_health in (Health.UNHEALTHY, Health.FAILED):
            return Health.UNHEALTHY
        return Health.UNREADY if other.worst_health is Health.UNREADY else Health.STARTING

    @property
    def message(self) -> str:
        """The node's explanation of the task's state or health, or "" if there is none."""
        other = None if self.status.message or not self.containers else self.first_unhealthy_side_container
        if other is None or self.status.state is not TaskState.RUNNING:
            return self.status.message
        return f"{other.lstrip('_')}: {self.containers[other].message or self.containers[other].state.api_name}"

    @property
    def first_unhealthy_side_container(self) -> str | None:
        """The first init container or sidecar that keeps the task from being healthy."""
        return next((name for name, status in self.containers.items() if not status.lets_replica_serve), None)

    @property
    def serving(self) -> bool:
        """Whether the task receives requests."""
        return (
            self.wanted and self.status.serves and (not self.containers or self.first_unhealthy_side_container is None)
        )

    @property
    def is_restarting_cleanly(self) -> bool:
        """Whether the main container or a sidecar is restarting after a clean exit, while all others are working."""
        down = [each for each in (self.status, *self.containers.values()) if not each.lets_replica_serve]
        return self.wanted and bool(down) and all(each.is_restarting_cleanly for each in down)

    @property
    def failing(self) -> bool:
        """Whether the task counts as a failure of its revision.

        That is the case if it is unhealthy, could not start, was restarted, or is kept unready because it listens on
        the wrong port. A restart after a clean exit does not count.
        """
        status = self.status
        ended = status.state in (TaskState.FAILED, TaskState.COMPLETED) and not status.is_restarting_cleanly
        if ended or status.unexpected_restarts > 0 or self.health is Health.UNHEALTHY:
            return True
        if status.health is Health.UNREADY and status.listens_on_wrong_port:
            return True
        return bool(self.containers) and any(other.has_side_container_failed for other in self.containers.values())

    @property
    def name(self) -> str:
        return f"{strip_namespace(self.app)}-{self.slot}"
