"""The inputs of a task's lifecycle."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.findings import Findings
from consensus.model.service import ServiceCheck
from consensus.model.task import Health, Task
from consensus.model.wait import AwaitsWriter
from consensus.queries.awaited_ports import AwaitedPorts
from consensus.queries.expected_ports import ExpectedPorts
from runtime.engine.base import ContainerState
from runtime.health.inferred_ports import Listening


class Desired(Struct, frozen=True):
    """The cluster's state assigns the task to this node, to run or to be removed.

    `service_checks` are the health checks of the services of the task's app; "" is its own service. `is_observed` and
    `awaited_ports` are as `is_enabled` and `awaited` of `Observations`. `has_mirrors`: other nodes have copies of the
    task's volumes, and may have taken them over. `reports_listening`: the cluster needs `TaskStatus.listens`.
    `must_complete`: another app waits for the task's end. `expected_ports` are `Observations.expected`.
    """

    task: Task
    spec: AppSpec
    service_checks: Mapping[str, ServiceCheck] = {}
    is_observed: bool = True
    awaited_ports: AwaitedPorts | None = None
    has_mirrors: bool = False
    reports_listening: bool = False
    must_complete: bool = False
    expected_ports: ExpectedPorts | None = None


class Unassigned(Struct, frozen=True):
    """The cluster's state does not, or no longer, assign the task to this node."""


class Permitted(Struct, frozen=True):
    """Whether containers may be started and removed now. See `Agent` for when either is permitted."""

    start: bool
    remove: bool


class EngineAway(Struct, frozen=True):
    """The engine does not answer, for `reason`. Its containers may still run."""

    reason: str


class EngineBack(Struct, frozen=True):
    """The engine answers again."""


class LoginsChanged(Struct, frozen=True):
    """A login to a registry has changed, so a pull that failed may succeed now."""


class TransferChanged(Struct, frozen=True):
    """The transfer of the replica's files into new volumes has changed, so a removal may succeed now."""


class Fenced(Struct, frozen=True):
    """Whether the kernel drops the replica's packets, because a lease on its volumes has ended."""

    is_closed: bool


class ProcessExited(Struct, frozen=True):
    """The container's process has exited while the engine does not answer."""


class Seen(Struct, frozen=True):
    """The task's container as the engine lists it; None if there is none."""

    container: ContainerState | None


class ContainerEvent(Struct, frozen=True):
    """An event of the engine about the container `engine_id`."""

    engine_id: str
    action: str


class Succeeded(Struct, frozen=True):
    """The outstanding operation succeeded.

    `container` is the container's state after Create, Start and Inspect. `image_id` is the result of EnsureImage.
    """

    number: int
    container: ContainerState | None = None
    image_id: str | None = None


class Failed(Struct, frozen=True):
    """The outstanding operation failed; `message` is the engine's.

    Attributes:
        not_now: the task is not at fault: the engine did not answer, or a volume is being restored.
        unready: the node lacks something that the container needs. The operation is repeated, whatever the restart
            policy is: nothing has run yet.
        container_gone: the container does not exist.
        image_architecture: set if this machine cannot run the image's architecture.
        final: a retry cannot succeed, whatever the restart policy.
    """

    number: int
    message: str
    not_now: bool = False
    unready: bool = False
    container_gone: bool = False
    image_architecture: str = ""
    final: bool = False
    findings: Findings = ()


class Cancelled(Struct, frozen=True):
    """The outstanding operation was aborted, as Cancel asked."""

    number: int


class Progressed(Struct, frozen=True):
    """The progress of the outstanding pull, or the reason why the outstanding start waits, also as `waits_for`."""

    number: int
    message: str
    waits_for: AwaitsWriter | None = None
    findings: Findings = ()


class Probed(Struct, frozen=True):
    """The verdict on run `restart_count` changed. `message` and `findings` are about the failed check.

    `service` is set if the verdict is that of a service's check; "" is the app's own service.
    """

    restart_count: int
    health: Health
    message: str = ""
    service: str | None = None
    findings: Findings = ()


class PortsProbed(Struct, frozen=True):
    """The verdict on the awaited ports in run `restart_count` changed."""

    restart_count: int
    health: Health
    message: str = ""
    findings: Findings = ()


class ListenersChecked(Struct, frozen=True):
    """Where the container listens."""

    result: Listening


class Due(Struct, frozen=True):
    """The time of a RetryAt has come."""


Input = (
    Desired
    | Unassigned
    | Permitted
    | EngineAway
    | EngineBack
    | LoginsChanged
    | TransferChanged
    | Fenced
    | ProcessExited
    | Seen
    | ContainerEvent
    | Succeeded
    | Failed
    | Cancelled
    | Progressed
    | Probed
    | PortsProbed
    | ListenersChecked
    | Due
)
