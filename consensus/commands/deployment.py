"""Deployments, which change an app from one spec to the next."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.deployment import Change, FailedReplica, Move
from consensus.model.strategy import Strategy


class CreateDeployment(Command, frozen=True):
    """Creates a deployment; with `execute`, it begins at once.

    The default strategy is the `update_strategy` of the spec, or else a rolling update.

    Attributes:
        reason: why the leader creates it. If it cannot begin, it is stored as failed, so that it is not tried again.
    """

    app: str
    change: Change
    strategy: Strategy | None = None
    execute: bool = False
    reason: str = ""


class ExecuteDeployment(Command, frozen=True):
    deployment_id: str


class PromoteDeployment(Command, frozen=True):
    """Continues with the next step at a user's request, also after a pause. `variant` is the winner of an A/B test."""

    deployment_id: str
    variant: str | None = None


class DismissDeployment(Command, frozen=True):
    """Accepts what the app runs after this deployment has failed, which ends the alert about it."""

    deployment_id: str


class RollbackDeployment(Command, frozen=True):
    deployment_id: str


class AdvanceDeployment(Command, frozen=True):
    """The leader's next move. Refused if the deployment has changed since `version`, on which the decision was based.

    Attributes:
        winner: the revision of the winning variant of an A/B test, or 0.
        failed_replicas: the replicas that caused the move `FAIL`.
    """

    deployment_id: str
    version: int
    move: Move
    message: str = ""
    winner: int = 0
    failed_replicas: tuple[FailedReplica, ...] = ()


class EndStandby(Command, frozen=True):
    """Removes the standby replicas of a blue-green deployment if they still are of `revision`."""

    app: str
    revision: int
