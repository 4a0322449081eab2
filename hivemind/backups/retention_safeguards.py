"""Selects the recovery points that pruning must keep in addition to those that the retention policy keeps."""

from collections.abc import Iterator, Sequence
from itertools import pairwise

from msgspec.structs import replace

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.model.recovery_point import RecoveryPoint, list_expired_points
from consensus.model.sizes_and_durations import format_size
from consensus.queries.backups.deploy_recovery_points import list_pre_deploy_backups_to_keep
from consensus.queries.backups.stack_backups import list_points_being_restored
from consensus.queries.namespace_ownership import belongs_to_current_owner
from consensus.store.state import State

REPLACED_KEPT_DAYS = 30
REPLACED_KEPT_S = REPLACED_KEPT_DAYS * 86400.0
_MIN_DROP_BYTES = 64 << 10
"""The minimum shrinkage that counts as a drop, because temporary files come and go in small volumes."""


def list_points_exempt_from_pruning(
    state: State, stack: str, newest_first: Sequence[RecoveryPoint], now_s: float, steps: ClockJumps = NO_STEPS
) -> set[str]:
    """Return the IDs of the recovery points that pruning must keep even if the retention policy would delete them."""
    hours = 0 if state.backup_policy is None else state.backup_policy.settings.keep_hours
    delayed = [replace(each, at_s=each.at_s + steps.delay_s(each.at_s)) for each in newest_first]
    return {
        *list_points_being_restored(state),
        # A later owner's backups must not displace the last backups of an earlier one.
        *(each.id for each in newest_first if not belongs_to_current_owner(state, stack, each.provenance)),
        *list_last_points_per_data_lineage(delayed, now_s),
        *list_pre_deploy_backups_to_keep(state, stack, newest_first, now_s, steps),
        *list_recent_points(newest_first, hours),
        *list_points_before_shrinkage(delayed, now_s),
        *_list_kept_without_clock_jumps(state, newest_first, now_s, steps),
    }


def _list_kept_without_clock_jumps(
    state: State, newest_first: Sequence[RecoveryPoint], now_s: float, steps: ClockJumps
) -> set[str]:
    """Return the IDs of the points that the policy would keep if the clock had never jumped.

    A point with a wrong date counts as a separate day, week and month, and would displace the oldest daily, weekly and
    monthly point. The dates are converted both to the current clock and to the oldest point's clock, because either may
    be the correct one.
    """
    shifts_s = [steps.to_current_clock_s(each.at_s, now_s) - each.at_s for each in newest_first]
    if state.backup_policy is None or not any(shifts_s):
        return set()
    settings, kept = state.backup_policy.settings, set[str]()
    for base_s in (0.0, shifts_s[-1]):
        pairs = zip(newest_first, shifts_s, strict=True)
        points = [replace(each, at_s=each.at_s + shift_s - base_s) for each, shift_s in pairs]
        kept |= {each.id for each in points} - {each.id for each in list_expired_points(points, settings.keep)}
        kept.update(list_recent_points(points, settings.keep_hours))
    return kept


def list_last_points_per_data_lineage(newest_first: Sequence[RecoveryPoint], now_s: float) -> Iterator[str]:
    """Yield the ID of the last complete point of each volume lineage, unless that data was replaced long ago.

    A volume starts a new lineage when its data is replaced. Without this rule, a few backups of an empty volume, as
    after a reinstall, would expire the last backup with the real data.
    """
    seen: set[tuple[str, str]] = set()
    for point in (each for each in newest_first if each.complete):
        lines = {(each.name, each.line) for each in point.volumes}
        if lines - seen:
            yield point.id
        seen |= lines
        if point.at_s < now_s - REPLACED_KEPT_S:
            return


def list_recent_points(newest_first: Sequence[RecoveryPoint], hours: int) -> Iterator[str]:
    """Yield the IDs of the points within the last `hours`, counted back from the newest point.

    The window is not measured from the current time, so neither a pause in backups nor a clock jump expires these
    points.
    """
    left_s = hours * 3600.0
    for point, older in pairwise(newest_first):
        # One gap uses at most half of the window, so a forward clock jump leaves the other half.
        left_s -= min(max(0.0, point.at_s - older.at_s), hours * 1800.0)
        if left_s <= 0:
            return
        yield older.id


def list_points_before_shrinkage(newest_first: Sequence[RecoveryPoint], now_s: float) -> Iterator[str]:
    """Yield the id of each complete point after which a volume shrank sharply, unless that was long ago."""
    for point, older in pairwise(each for each in newest_first if each.complete):
        if point.at_s >= now_s - REPLACED_KEPT_S and any(_describe_shrunken_volumes(point, older)):
            yield older.id


def warn_of_shrinkage(newest_first: Sequence[RecoveryPoint]) -> str:
    """Return a warning if the newest point has much less data than the previous complete point, or else ""."""
    older = next((each for each in newest_first[1:] if each.complete), None)
    if (
        older is None
        or not newest_first[0].complete
        or not (drops := list(_describe_shrunken_volumes(newest_first[0], older)))
    ):
        return ""
    return (
        f"{', '.join(drops)}. The previous recovery point is kept for {REPLACED_KEPT_DAYS} days: `hivemind backup"
        f" restore {older.name} --point {older.id}` restores it"
    )


def _describe_shrunken_volumes(point: RecoveryPoint, older: RecoveryPoint) -> Iterator[str]:
    """Describe each volume that shrank to less than half of its size between `older` and `point`.

    A dump is never compared with a file backup. Replaced data is not compared either, because
    `list_last_points_per_data_lineage` protects it.
    """
    sizes = {(each.name, each.line, bool(each.dump)): each.data.size_bytes for each in older.volumes}
    for each in point.volumes:
        before, now = sizes.get((each.name, each.line, bool(each.dump)), 0), each.data.size_bytes
        if before > 2 * now and (not now or before - now >= _MIN_DROP_BYTES):
            yield f"{each.title} shrank from {format_size(before)} to {format_size(now)}"
