"""Raft commands for deployments, which roll an app out from one spec to the next."""

from msgspec import field

from consensus.commands.base import Command
from consensus.model.deployment import Change, DeploymentAction, FailedReplica
from consensus.model.update_strategy import Strategy


class CreateDeployment(Command, frozen=True):
    """Create a deployment. With `execute`, it starts immediately.

    The strategy defaults to the spec's `update_strategy`, or else to a rolling update.

    Attributes:
        reason: why the leader creates the deployment. If such a deployment cannot start, it is stored as failed, so
            that it is not retried.
        triggers: the new versions of secrets and configs for which the leader creates it, keyed as in
            `App.data_versions`. Empty below feature level 9.
    """

    app: str
    change: Change
    strategy: Strategy | None = None
    execute: bool = False
    reason: str = ""
    triggers: dict[str, int] = field(default_factory=dict)


class ExecuteDeployment(Command, frozen=True):
    deployment_id: str


class PromoteDeployment(Command, frozen=True):
    """Continue with the next step at a user's request, even after a pause. `variant` is the winner of an A/B test."""

    deployment_id: str
    variant: str | None = None


class DismissDeployment(Command, frozen=True):
    """Accept what the app is running after this deployment failed, which resolves the alert about the failure."""

    deployment_id: str


class RollbackDeployment(Command, frozen=True):
    deployment_id: str


class AdvanceDeployment(Command, frozen=True):
    """Apply the leader's next step of a deployment. Rejected if the deployment has changed since `version`.

    Attributes:
        winner: the revision of the winning variant of an A/B test, or 0.
        failed_replicas: the replicas that caused a `FAIL` step.
    """

    deployment_id: str
    version: int
    move: DeploymentAction
    message: str = ""
    winner: int = 0
    failed_replicas: tuple[FailedReplica, ...] = ()


class EndStandby(Command, frozen=True):
    """Remove the standby replicas of a blue-green deployment, if they still run `revision`."""

    app: str
    revision: int
