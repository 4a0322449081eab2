"""Clones of stacks, and restore tests."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.clone import Clone, RestoreTestResult


class CreateClone(Command, frozen=True):
    """Isolates an unused namespace, in the batch that starts the restore into it."""

    row: Clone


class RequestRestoreTests(Command, frozen=True):
    """Queues a test of each stack. `point` selects the recovery point; None for the newest."""

    stacks: tuple[str, ...]
    point: str | None = None


class BeginRestoreTest(Command, frozen=True):
    """Chooses the namespace of a stack's next test. Refused while one runs."""

    stack: str


class EndRestoreTest(Command, frozen=True):
    """Records the result of the stack's test in `namespace`."""

    stack: str
    namespace: str
    result: RestoreTestResult


class DeleteTestClone(Command, frozen=True):
    """Deletes all objects of a restore test that has ended; and its isolation, once its containers are gone."""

    namespace: str
