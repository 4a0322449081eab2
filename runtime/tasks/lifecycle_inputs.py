"""The input events of a task's lifecycle, the state machine that manages the task's container."""

from collections.abc import Mapping

from msgspec import Struct

from consensus.model.app_spec import AppSpec
from consensus.model.container_findings import Findings
from consensus.model.service import ServiceCheck
from consensus.model.task import Health, Task
from consensus.model.task_wait_reasons import AwaitsWriter
from consensus.queries.apps.awaited_ports import AwaitedPorts
from consensus.queries.apps.expected_ports import ExpectedPorts
from runtime.engine.base import ContainerState
from runtime.health.inferred_ports import ListenerPollResult


class TaskAssigned(Struct, frozen=True):
    """The cluster state assigns the task to this node, either to run or to be removed.

    Attributes:
        service_checks: the health checks of the app's services, by service name. "" is the app's own service.
        is_observed: whether closed ports and crash loops affect the task's health; see `Observations.is_enabled`.
        awaited_ports: the ports that must be listening before the task serves; see `Observations.awaited`.
        has_mirrors: whether other nodes have copies of the task's volumes, and may have taken them over.
        reports_listening: whether the cluster needs `TaskStatus.listens`.
        must_complete: whether another app waits for the task to finish.
        expected_ports: the ports on which the container is expected to listen; see `Observations.expected`.
        probe_hosts: the candidates for the `Host` header of HTTP probes; see `list_probe_hosts`.
        ownership: the ID of the namespace's ownership that the task belongs to, or "".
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
    probe_hosts: tuple[str, ...] = ()
    ownership: str = ""


class TaskUnassigned(Struct, frozen=True):
    """The cluster state does not assign the task to this node, or no longer does."""


class AllowedActions(Struct, frozen=True):
    """Whether containers may be started and removed now. See `Agent` for when either is permitted."""

    start: bool
    remove: bool


class EngineUnreachable(Struct, frozen=True):
    """The container engine is unreachable, for `reason`. Its containers may still be running."""

    reason: str


class EngineReachable(Struct, frozen=True):
    """The container engine is reachable again."""


class RegistryCredentialsChanged(Struct, frozen=True):
    """Registry credentials have changed, so a failed pull may now succeed."""


class FileTransferChanged(Struct, frozen=True):
    """The copying of the replica's files into new volumes has changed state, so a removal may now succeed."""


class FenceStateChanged(Struct, frozen=True):
    """The replica's fence has opened or closed.

    A closed fence drops the replica's packets while the lease on one of its volumes is expired.
    """

    is_closed: bool


class ProcessExited(Struct, frozen=True):
    """The container's process has exited while the engine does not respond."""


class ContainerListed(Struct, frozen=True):
    """The task's container as listed by the engine, or None if there is none."""

    container: ContainerState | None


class ContainerEvent(Struct, frozen=True):
    """An engine event about the container `engine_id`."""

    engine_id: str
    action: str


class OperationSucceeded(Struct, frozen=True):
    """The operation in progress succeeded.

    `container` is the container's state after Create, Start and Inspect. `image_id` is the result of EnsureImage.
    """

    number: int
    container: ContainerState | None = None
    image_id: str | None = None


class OperationFailed(Struct, frozen=True):
    """The operation in progress failed. `message` comes from the engine.

    Attributes:
        not_now: the failure is temporary and not the task's fault: the engine did not respond, or a volume is being
            restored.
        unready: the node lacks something that the container needs. Nothing has run yet, so the operation is retried
            regardless of the restart policy.
        container_gone: the container does not exist.
        image_architecture: the image's architecture, set only if this machine cannot run it.
        final: a retry cannot succeed, regardless of the restart policy.
        keeps_container: the stopped container cannot be removed yet, which must not delay its replacement.
    """

    number: int
    message: str
    not_now: bool = False
    unready: bool = False
    container_gone: bool = False
    image_architecture: str = ""
    final: bool = False
    keeps_container: bool = False
    findings: Findings = ()


class OperationCancelled(Struct, frozen=True):
    """The operation in progress was aborted in response to the `Cancel` effect."""

    number: int


class OperationProgressed(Struct, frozen=True):
    """A progress update for a pull, or the reason why a start is waiting.

    `waits_for` is set if the start waits for another task that writes to the same volume.
    """

    number: int
    message: str
    waits_for: AwaitsWriter | None = None
    findings: Findings = ()


class HealthProbed(Struct, frozen=True):
    """The health of the container run `restart_count` changed. `message` and `findings` describe a failed check.

    `service` is set if the result comes from a service's health check. "" is the app's own service.
    """

    restart_count: int
    health: Health
    message: str = ""
    service: str | None = None
    findings: Findings = ()


class PortsProbed(Struct, frozen=True):
    """The result of the probes that `StartPortCheck` started has changed. `restart_count` identifies the run."""

    restart_count: int
    health: Health
    message: str = ""
    findings: Findings = ()


class ListeningPortsChecked(Struct, frozen=True):
    """A check has determined which ports the container listens on."""

    result: ListenerPollResult


class TimerFired(Struct, frozen=True):
    """A timer set by the `RetryAt` effect has fired."""


Input = (
    TaskAssigned
    | TaskUnassigned
    | AllowedActions
    | EngineUnreachable
    | EngineReachable
    | RegistryCredentialsChanged
    | FileTransferChanged
    | FenceStateChanged
    | ProcessExited
    | ContainerListed
    | ContainerEvent
    | OperationSucceeded
    | OperationFailed
    | OperationCancelled
    | OperationProgressed
    | HealthProbed
    | PortsProbed
    | ListeningPortsChecked
    | TimerFired
)
