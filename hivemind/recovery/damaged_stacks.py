"""Finds what can still be restored of a stack that a cluster restore skips, because its recovery point is damaged."""

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from consensus.model.recovery_point import RecoveryPoint
from consensus.model.restore import RestoreSource
from consensus.model.stack_backup_contents import decode_contents
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.repository import Repository


class DamagedStack(Struct, frozen=True):
    """A skipped stack. `fallback` is the source that a user can restore instead, or None if there is none."""

    name: str
    problem: str
    fallback: RestoreSource | None

    def describe(self) -> str:
        if self.fallback is None:
            advice = f"`hivemind backup ls {self.name}` lists its points, of which none is readable"
        else:
            command = " ".join(self.fallback.make_restore_command())
            advice = f"`hivemind {command}` restores {'what is left' if self.fallback.salvages else 'an intact point'}"
        return f"stack {self.name} is not restored: {self.problem}. {advice}"


async def inspect_damaged_stack(
    repository: Repository, name: str, problem: str, newest_first: Sequence[RecoveryPoint]
) -> DamagedStack:
    """Return the stack with its newest intact point, or else its newest salvageable one. Raises StoreError."""
    points = [each for each in newest_first if each.name == name and each.complete]
    for salvages in (False, True):
        for point in points:
            if await _is_restorable(repository, point, salvages=salvages):
                source = RestoreSource(
                    stack=name, point=point.id, incarnation=point.incarnation, at_s=point.at_s, salvages=salvages
                )
                return DamagedStack(name, problem, source)
    return DamagedStack(name, problem, None)


async def _is_restorable(repository: Repository, point: RecoveryPoint, *, salvages: bool) -> bool:
    try:
        if not salvages:
            await repository.check_point(point)
        decode_contents(await repository.read_contents(point, salvages=salvages))
    except RepositoryDamaged, msgspec.MsgspecError:
        return False
    return True
