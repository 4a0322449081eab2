"""The effects that a task's lifecycle (state machine) returns for the driver to perform.

Engine operations are numbered, and a task has at most one in progress.
"""

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.container_findings import Findings
from consensus.model.namespace import DEFAULT
from consensus.model.task import Health, Task, TaskStatus
from consensus.model.task_wait_reasons import AwaitsWriter
from runtime.engine.base import ContainerState, PullPolicy
from runtime.health.inferred_ports import ReadinessPortWait
from runtime.health.port_verdict import PortTarget
from runtime.health.probe_plan import ContainerChecks, ResolvedLifecycleAction
from runtime.logs.removed_container import FormerContainer


class EnsureImage(Struct, frozen=True):
    """Pull the image according to `pull_policy`, with the registry credentials of `namespace`."""

    number: int
    image: str
    pull_policy: PullPolicy = "missing"
    namespace: str = DEFAULT


class CreateContainer(Struct, frozen=True):
    """Create the container and its volumes, without starting it.

    `network_of` is the id of the container whose network namespace it shares, and `address` is the IP address in that
    namespace; see `replica`.
    """

    number: int
    task: Task
    spec: AppSpec
    network_of: str = ""
    address: str = ""


class StartContainer(Struct, frozen=True):
    """Start the container of the task, which was created from `spec`."""

    number: int
    engine_id: str
    task_id: str
    spec: AppSpec


class InspectContainer(Struct, frozen=True):
    number: int
    engine_id: str


class StopContainer(Struct, frozen=True):
    """Send the stop signal, and kill the container after `grace_s`.

    If `grace_s` is None, the grace period that the container was created with applies. The `pre_stop` hook runs first,
    within the same grace period.
    """

    number: int
    engine_id: str
    grace_s: float | None
    pre_stop: ResolvedLifecycleAction | None = None


class Remove(Struct, frozen=True):
    """Remove the container.

    Attributes:
        failed: the task's id if the task has failed or is a job's attempt that the cluster gave up, and otherwise "".
            The end of such a task's log is always retained.
        former: identifies the container so that its log can be retained if that is cheap. None to discard the log.
    """

    number: int
    engine_id: str
    failed: str = ""
    former: FormerContainer | None = None


class CancelOperation(Struct, frozen=True):
    """Abort operation `number`, and respond with the input `Cancelled`."""

    number: int


class RetryAt(Struct, frozen=True):
    """Feed the input `TimerFired` at time `at_s` on the lifecycle's clock.

    Timers are never cancelled; stale ones are harmless.
    """

    at_s: float


class StartProbes(Struct, frozen=True):
    """Start the health checks for the container run identified by `restart_count`.

    If there are no checks, only record that the task is running. `health`, `message` and `findings` are the result so
    far. `service` names the service whose check this is, if any.
    """

    restart_count: int
    checks: ContainerChecks | None
    health: Health
    service: str | None = None
    message: str = ""
    findings: Findings = ()


class StartPortCheck(Struct, frozen=True):
    """Probe the ports that the task must listen on before it serves, until they are open.

    `restart_count` identifies the container run.

    `serves` says whether the task already receives requests.
    """

    restart_count: int
    target: PortTarget
    container: ContainerState
    serves: bool


class StopPortCheck(Struct, frozen=True):
    """Stop the probes that `StartPortCheck` started."""


class StartListeningPortsMonitor(Struct, frozen=True):
    """Monitor which ports the container listens on. `wait` is set while the task waits for inferred ports."""

    container: ContainerState
    wait: ReadinessPortWait | None = None


class StopProbes(Struct, frozen=True):
    """Stop all probes of the task."""


class StopServiceProbes(Struct, frozen=True):
    """Stop the probes of one service's check."""

    service: str


class RecordHealthFailure(Struct, frozen=True):
    """Record in the health history that the container failed, or could not be started."""

    message: str


class ReportStatus(Struct, frozen=True):
    """Report the task's status to the cluster.

    `waits_for` is set if the container is ready to start, but must wait for another task that writes to its volume.
    """

    status: TaskStatus
    waits_for: AwaitsWriter | None = None


class ReportRemoved(Struct, frozen=True):
    """Report to the cluster that nothing of the task is left on this node."""


class Forget(Struct, frozen=True):
    """Discard the lifecycle, because the task is not assigned to this node and has no container."""


Operation = EnsureImage | CreateContainer | StartContainer | InspectContainer | StopContainer | Remove
Effect = (
    Operation
    | CancelOperation
    | RetryAt
    | StartProbes
    | StartPortCheck
    | StopPortCheck
    | StartListeningPortsMonitor
    | StopProbes
    | StopServiceProbes
    | RecordHealthFailure
    | ReportStatus
    | ReportRemoved
    | Forget
)
