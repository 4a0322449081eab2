"""The answers to commands. A refusal is a value and not an exception, because all nodes must agree on it."""

from __future__ import annotations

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
    """Base of all outcomes."""


class Done(Outcome, frozen=True):
    """The command was applied, and its answer has no content."""


class Refusal(Outcome, frozen=True):
    """The command was refused and changed nothing. `operation` is the refused command's position in a Batch, from 0."""

    code: RefusalCode
    message: str
    operation: int | None = None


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
    """A deployment was recorded, and begun if the command asked for that."""

    deployment_id: str
    app: str


class RunStarted(Outcome, frozen=True):
    """A run was started. `task_ids` are its first attempts."""

    run_id: str
    task_ids: list[str]


class BackupStarted(Outcome, frozen=True):
    """A backup was started. `number` identifies it in its schedule."""

    number: int


class Batched(Outcome, frozen=True):
    """The answers to the commands of a Batch, in order."""

    outcomes: list[Done | Deployed | Scaled | Recorded | RunStarted | BackupStarted]


AnyOutcome = Done | Refusal | Deployed | Scaled | Batched | Recorded | RunStarted | BackupStarted


def not_found(kind: str, name: str) -> Refusal:
    return Refusal(code=RefusalCode.NOT_FOUND, message=f"there is no {kind} {name!r}")


def conflict(message: str) -> Refusal:
    return Refusal(code=RefusalCode.CONFLICT, message=message)


def invalid(message: str) -> Refusal:
    return Refusal(code=RefusalCode.INVALID, message=message)


def refuse_level(level: int, needed: int) -> Refusal:
    """The refusal of a command that some nodes cannot apply yet."""
    return conflict(f"this needs feature level {needed}, the cluster is at {level} until all of its nodes are upgraded")
