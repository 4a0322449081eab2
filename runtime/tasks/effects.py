"""The effects that a lifecycle returns. Operations are numbered; a task has at most one outstanding."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.findings import Findings
from consensus.model.namespace import DEFAULT
from consensus.model.task import Health, Task, TaskStatus
from consensus.model.wait import AwaitsWriter
from runtime.engine.base import ContainerState, PullPolicy
from runtime.health.inferred_ports import PortWait
from runtime.health.plan import Action, Checks
from runtime.health.port_verdict import PortTarget
from runtime.logs.former_container import FormerContainer


class EnsureImage(Struct, frozen=True):
    """Pull the image as `pull_policy` says, with the logins of `namespace`."""

    number: int
    image: str
    pull_policy: PullPolicy = "missing"
    namespace: str = DEFAULT


class Create(Struct, frozen=True):
    """Create the container and its volumes, without starting it.

    `network_of` is the id of the container whose network it shares, and `address` the address there; see `replica`.
    """

    number: int
    task: Task
    spec: AppSpec
    network_of: str = ""
    address: str = ""


class Start(Struct, frozen=True):
    """Start the container of the task, which was created from `spec`."""

    number: int
    engine_id: str
    task_id: str
    spec: AppSpec


class Inspect(Struct, frozen=True):
    number: int
    engine_id: str


class Stop(Struct, frozen=True):
    """Send the stop signal, and kill after `grace_s`; None is the grace period that the container was created with.

    `pre_stop` runs before, within the same time.
    """

    number: int
    engine_id: str
    grace_s: float | None
    pre_stop: Action | None = None


class Remove(Struct, frozen=True):
    """Remove the container.

    Attributes:
        failed: the id of its task if the task has failed. The end of its log is then kept at any cost.
        former: the container of which the log is kept, where that is cheap; None to forget it.
    """

    number: int
    engine_id: str
    failed: str = ""
    former: FormerContainer | None = None


class Cancel(Struct, frozen=True):
    """Abort operation `number`, and answer with Cancelled."""

    number: int


class RetryAt(Struct, frozen=True):
    """Feed Due at `at_s` of the lifecycle's clock. Timers are never cancelled; a stale one changes nothing."""

    at_s: float


class StartProbes(Struct, frozen=True):
    """Check run `restart_count`. Without checks, record only that the task runs.

    `health`, `message` and `findings` are the verdict so far. `service` is as in `Probed`.
    """

    restart_count: int
    checks: Checks | None
    health: Health
    service: str | None = None
    message: str = ""
    findings: Findings = ()


class StartPortCheck(Struct, frozen=True):
    """Probe the awaited ports in run `restart_count` until they listen. `serves`: the task gets requests already."""

    restart_count: int
    target: PortTarget
    container: ContainerState
    serves: bool


class StopPortCheck(Struct, frozen=True):
    """Stop the probes of the awaited ports."""


class StartListenerCheck(Struct, frozen=True):
    """Watch where the container listens. `wait` is set while it waits for inferred ports."""

    container: ContainerState
    wait: PortWait | None = None


class StopProbes(Struct, frozen=True):
    """Stop all probes of the task."""


class StopServiceProbes(Struct, frozen=True):
    """Stop the probes of one service's check."""

    service: str


class NoteEnd(Struct, frozen=True):
    """Record in the health history that a run failed, or failed to start."""

    message: str


class Report(Struct, frozen=True):
    """`waits_for` says why the container is not started although it is ready."""

    status: TaskStatus
    waits_for: AwaitsWriter | None = None


class ReportRemoved(Struct, frozen=True):
    """Tell the cluster that nothing of the task is left on this node."""


class Forget(Struct, frozen=True):
    """Discard the lifecycle: the task is neither in the cluster's state for this node nor on the engine."""


Operation = EnsureImage | Create | Start | Inspect | Stop | Remove
Effect = (
    Operation
    | Cancel
    | RetryAt
    | StartProbes
    | StartPortCheck
    | StopPortCheck
    | StartListenerCheck
    | StopProbes
    | StopServiceProbes
    | NoteEnd
    | Report
    | ReportRemoved
    | Forget
)
