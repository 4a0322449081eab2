"""The results of applying Raft commands to the state machine.

A rejection (`Refusal`) is a value and not an exception, because all nodes must agree on it.
"""

import enum

from msgspec import Struct


class RefusalCode(enum.StrEnum):
    INVALID = "invalid"
    NOT_FOUND = "not_found"
    CONFLICT = "conflict"
    CHANGED = "changed"
    """The row has changed since the client read it (If-Match)."""
    DENIED = "permission_denied"
    """The user lacks the permission in the namespace of the row."""


class Outcome(Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """Base class of all command results."""


class Done(Outcome, frozen=True):
    """The command was applied, and has no result data."""


class Refusal(Outcome, frozen=True):
    """The command was rejected and changed nothing.

    `operation` is the zero-based position of the rejected command in a `Batch`. `is_blocked` is true if another
    operation is the only obstacle; it is false below feature level 9.
    """

    code: RefusalCode
    message: str
    operation: int | None = None
    is_blocked: bool = False


class Deployed(Outcome, frozen=True):
    name: str
    service: str
    task_ids: list[str]


class Scaled(Outcome, frozen=True):
    name: str
    previous_replicas: int
    new_replicas: int
    created: list[str]
    removed: list[str]


class Recorded(Outcome, frozen=True):
    """A deployment was recorded, and also started if the command requested that."""

    deployment_id: str
    app: str


class RunStarted(Outcome, frozen=True):
    """A job run was started. `task_ids` are the tasks of its first attempts."""

    run_id: str
    task_ids: list[str]


class BackupStarted(Outcome, frozen=True):
    """A backup was started. `number` identifies it within its schedule."""

    number: int


class Batched(Outcome, frozen=True):
    """The results of the commands in a `Batch`, in order."""

    outcomes: list[Done | Deployed | Scaled | Recorded | RunStarted | BackupStarted]


AnyOutcome = Done | Refusal | Deployed | Scaled | Batched | Recorded | RunStarted | BackupStarted


def not_found(kind: str, name: str) -> Refusal:
    return Refusal(code=RefusalCode.NOT_FOUND, message=f"there is no {kind} {name!r}")


def conflict(message: str) -> Refusal:
    return Refusal(code=RefusalCode.CONFLICT, message=message)


def blocked(message: str) -> Refusal:
    """Return a conflict with another operation, such as a restore. The command can succeed after that has ended."""
    return Refusal(code=RefusalCode.CONFLICT, message=message, is_blocked=True)


def invalid(message: str) -> Refusal:
    return Refusal(code=RefusalCode.INVALID, message=message)


def refuse_feature_level(level: int, needed: int) -> Refusal:
    """Return the rejection for a command that needs a higher feature level than the cluster has."""
    return conflict(f"this needs feature level {needed}, the cluster is at {level} until all of its nodes are upgraded")
