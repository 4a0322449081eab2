"""The client's model of a stack deploy's status, limited to the API fields that the client uses."""

from msgspec import Struct

from hivemind.client.address import path_part


class ObjectChange(Struct, frozen=True, kw_only=True):
    kind: str
    name: str
    change: str
    fields: tuple[str, ...] = ()


class ServiceProgress(Struct, frozen=True, kw_only=True):
    """An app or job that the deploy waits for. `state` is waiting, paused, ready or failed."""

    kind: str
    name: str
    state: str
    ready: int
    wanted: int
    message: str
    deployment_id: str | None = None
    summary: str = ""


class FailedReplica(Struct, frozen=True, kw_only=True):
    """A failed container. `logs` holds its last log lines."""

    container_id: str
    node_id: str
    message: str
    logs: str = ""


class DeployFailure(Struct, frozen=True, kw_only=True):
    name: str
    message: str
    deployment_id: str | None = None
    failed_replicas: tuple[FailedReplica, ...] = ()
    advice: str = ""


class Advice(Struct, frozen=True):
    text: str


class NextStep(Struct, frozen=True, kw_only=True):
    """A recommended step: a `command` to run, or else a task that a person completes with `template`."""

    text: str
    command: tuple[str, ...] | None = None
    template: tuple[str, ...] | None = None
    is_alternative: bool = False
    loses: str = ""


class FailureCause(Struct, frozen=True, kw_only=True):
    """The root cause of a failed deploy or build. `blocked` lists the services that only waited for `service`."""

    entry: str
    deploy: int | None = None
    run_id: str | None = None
    service: str | None = None
    message: str
    details: str = ""
    container_id: str | None = None
    logs: str | None = None
    blocked: tuple[str, ...] = ()
    also_failed: tuple[str, ...] = ()
    outcome: str = ""
    next_step: Advice


class DeployStep(Struct, frozen=True, kw_only=True):
    """A step of a deploy. Its log is in `containers`, or in the lines of its run's log that have `log_prefix`."""

    name: str
    status: str
    started_at: str | None = None
    duration_seconds: float | None = None
    log_prefix: str | None = None
    containers: tuple[str, ...] = ()


class Migration(Struct, frozen=True):
    name: str


class DeploySource(Struct, frozen=True):
    kind: str = ""
    commit: str | None = None


class AdoptionProgress(Struct, frozen=True):
    stage: str
    copied_bytes: int = 0


class StackDeploy(Struct, frozen=True, kw_only=True):
    """The state of a stack deploy, as the API reports it.

    Attributes:
        message: what the deploy is waiting for, or why it has failed.
        current: whether this is the newest successful deploy, and no restore has replaced it.
        cause: the root cause. None unless the deploy has failed, and in responses from nodes before version 0.8.0.
        outage: why the site is not running although the deploy has succeeded.
        steps: empty in responses from nodes before version 0.9.0.
    """

    number: int
    status: str
    is_final: bool
    current: bool = False
    source: DeploySource = DeploySource()
    message: str = ""
    warnings: tuple[str, ...] = ()
    superseded_by: int | None = None
    changes: tuple[ObjectChange, ...] = ()
    rollback_changes: tuple[ObjectChange, ...] = ()
    services: tuple[ServiceProgress, ...] = ()
    failures: tuple[DeployFailure, ...] = ()
    adoption: AdoptionProgress | None = None
    cause: FailureCause | None = None
    outage: str = ""
    next_steps: tuple[NextStep, ...] = ()
    migrations: tuple[Migration, ...] = ()
    steps: tuple[DeployStep, ...] = ()

    @property
    def paused_services(self) -> list[ServiceProgress]:
        """The services whose rollouts are paused until a user acts."""
        return [each for each in self.services if each.state == "paused"]


def make_deploys_api_path(stack: str, number: int | None = None) -> str:
    """Return the API path of a stack's deploys, or of the deploy `number`."""
    return f"/stacks/{path_part(stack)}/deploys" + ("" if number is None else f"/{number}")
