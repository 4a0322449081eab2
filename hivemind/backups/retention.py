"""The recovery points that outlast the policy's retention. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from consensus.model.recovery_point import RecoveryPoint

REPLACED_KEPT_S = 30 * 86400.0


def list_last_of_replaced(newest_first: Sequence[RecoveryPoint], now_s: float) -> Iterator[str]:
    """Yield the id of the last complete point with each line of data, unless that data was replaced long ago.

    Otherwise a few backups of an empty volume, as after a reinstall, would expire the last one with the real data.
    """
    seen: set[tuple[str, str]] = set()
    for point in (each for each in newest_first if each.complete):
        lines = {(each.name, each.line) for each in point.volumes}
        if lines - seen:
            yield point.id
        seen |= lines
        if point.at_s < now_s - REPLACED_KEPT_S:
            return
