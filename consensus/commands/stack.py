"""The deploys of stacks, and their rollback targets."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.stack_checkpoint import ReplacedObjects, StackCheckpoint
from consensus.model.stack_deploy import DeployFailure, ObjectChange, StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import Rendering


class SetStackCheckpoint(Command, frozen=True):
    """Replaces the checkpoint of a stack, in the batch of its deploy; None deletes it."""

    stack: str
    checkpoint: StackCheckpoint | None


class SetStackRendering(Command, frozen=True):
    """Records what the operations before it in the batch were rendered from. None returns to a deploy without one."""

    stack: str
    rendering: Rendering | None


class BeginStackDeploy(Command, frozen=True, kw_only=True):
    """Records a deploy, at the end of the batch that has its first changes. It supersedes an open deploy.

    Attributes:
        pending: the objects that the batch has not brought to their wanted state; None for those to delete. Its
            `completed` one-shots do not run.
        previous_version: the version of the stack's newest deploy when this one was planned. The command is refused if
            that has changed, or if `row` does not have the next number.
    """

    row: StackDeploy
    pending: ReplacedObjects
    previous_version: int = 0


class AdvanceStackDeploy(Command, frozen=True, kw_only=True):
    """Moves an open deploy on, alone or at the end of the batch of a step. Refused unless the deploy has `version`.

    Attributes:
        applied: what the batch has done.
        aborts: the rollouts to roll back.
        failures, warnings: added to those of the deploy.
        message: replaces the deploy's message, unless it is empty.
        completed: the one-shots that the batch has restored, and that do not run again.
    """

    stack: str
    number: int
    version: int
    status: StackDeployStatus
    applied: tuple[ObjectChange, ...] | None = None
    aborts: tuple[str, ...] = ()
    failures: tuple[DeployFailure, ...] = ()
    warnings: tuple[str, ...] = ()
    message: str = ""
    completed: tuple[str, ...] = ()


class RequestDeployPoint(Command, frozen=True):
    """Makes the snapshots of a deploy's recovery point due, because the task is about to start. It may be repeated."""

    task_id: str


class CloseDeployPoint(Command, frozen=True):
    """Lets the deploy with this id continue without the snapshots that are still due."""

    deploy: str
