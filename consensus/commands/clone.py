"""Raft commands for stack clones, and for restore tests, which restore a backup into a temporary clone."""

from consensus.commands.base import Command
from consensus.model.clone import Clone, RestoreTestResult


class CreateClone(Command, frozen=True):
    """Mark an unused namespace as an isolated clone. Sent in the batch that starts the restore into it."""

    row: Clone


class RequestRestoreTests(Command, frozen=True):
    """Queue a restore test for each stack. `point` selects the recovery point, or is None for the newest."""

    stacks: tuple[str, ...]
    point: str | None = None


class BeginRestoreTest(Command, frozen=True):
    """Start a stack's next restore test and choose its namespace. Rejected while a test is running."""

    stack: str


class EndRestoreTest(Command, frozen=True):
    """Record the result of the stack's restore test in `namespace`."""

    stack: str
    namespace: str
    result: RestoreTestResult


class DeleteTestClone(Command, frozen=True):
    """Delete all objects of a finished restore test, and lift its isolation once its containers are gone."""

    namespace: str
