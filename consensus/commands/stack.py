"""Raft commands for stack deploys and their rollback targets."""

from consensus.commands.base import Command
from consensus.model.stack_checkpoint import ReplacedObjects, StackCheckpoint
from consensus.model.stack_deploy import DeployFailure, ObjectChange, StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import Rendering


class SetStackCheckpoint(Command, frozen=True):
    """Replace a stack's checkpoint (its rollback target), in the batch of its deploy. None deletes it."""

    stack: str
    checkpoint: StackCheckpoint | None


class SetStackRendering(Command, frozen=True):
    """Record the source files and specs from which the preceding commands in the batch were rendered.

    `rendering` is None after a rollback to a deploy that has no such record.
    """

    stack: str
    rendering: Rendering | None


class KeepStackRendering(Command, frozen=True):
    """Record that the settings which the preceding commands in the batch have stored leave nothing more to deploy."""

    stack: str


class RecordStackStop(Command, frozen=True):
    """Record that the preceding commands in the batch have stopped `services` with their stack, and not as a pause."""

    stack: str
    services: tuple[str, ...]


class BeginStackDeploy(Command, frozen=True, kw_only=True):
    """Record a deploy, at the end of the batch with its first changes. It supersedes any unfinished deploy.

    Attributes:
        pending: the objects that the batch has not brought to their desired state, with None for those to delete. The
            one-shot services, such as migrations, that are listed in `pending.completed` do not run again.
        previous_version: the version of the stack's newest deploy when this one was planned. The command is rejected if
            that has changed, or if `row` does not have the next number.
    """

    row: StackDeploy
    pending: ReplacedObjects
    previous_version: int = 0


class AdvanceStackDeploy(Command, frozen=True, kw_only=True):
    """Advance an unfinished deploy, alone or at the end of a step's batch. Rejected unless it has `version`.

    Attributes:
        applied: the changes that the batch has made.
        aborts: the rollouts to roll back.
        failures, warnings: appended to those of the deploy.
        message: replaces the deploy's message, unless it is empty.
        completed: the one-shot services that the batch has restored, and that do not run again.
        cancels: whether a user or a newer run ends the deploy. False below feature level 9.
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
    cancels: bool = False


class RequestDeployPoint(Command, frozen=True):
    """Request the volume snapshots for a deploy's recovery point, because the task is about to start. Idempotent."""

    task_id: str


class CloseDeployPoint(Command, frozen=True):
    """Let the deploy with this id continue without the snapshots that are still outstanding."""

    deploy: str
