"""Builds and parses the names of volume backups, and decides which backups have expired. Does no I/O."""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import accumulate

from msgspec import Struct

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.model.backup import MIN_KEPT, Retention
from consensus.model.namespace import flatten_reference
from runtime.stores.store import StoredBackup
from runtime.volumes.results import Compression

_STAMP = "%Y%m%dT%H%M%SZ"
_NAME = re.compile(
    r"(?P<volume>.+)-(?P<stamp>\d{8}T\d{6}Z)-(?P<number>\d+)"
    r"(?:\.(?P<owner>[0-9a-f]{6}))?(?:\.(?P<line>[0-9a-f]{10}))?"
    r"\.(?:tar|(?P<dump>[a-z]+)\.dump|from(?P<base>\d+)\.index)\.(?P<suffix>zst|gz)(?P<sealed>\.sealed)?"
)
_SUFFIXES = {"zstd": "zst", "gzip": "gz"}


class BackupName(Struct, frozen=True, kw_only=True):
    """The fields encoded in a backup's name.

    Attributes:
        began_s: the start time, in whole Unix seconds.
        owner: the `compute_schedule_hash` of the schedule that created the backup; "" for backups from older versions.
        line: the lineage ID of the data (`LiveCopy.line`); "" for backups from older versions.
        dump: the kind of dump (`Dump.kind`); "" for a file archive. Older versions ignore the names of dumps.
        base: for an incremental backup, the number of the full backup that starts its chain; otherwise 0. Older
            versions ignore these names too.
    """

    text: str
    volume: str
    began_s: float
    number: int
    owner: str
    line: str
    dump: str
    compression: Compression
    sealed: bool
    base: int = 0

    @property
    def chain(self) -> tuple[str, str, str, int]:
        """The key that identifies a chain of incremental backups that share data."""
        return self.volume, self.owner, self.line, self.base

    def may_belong_to(self, owner: str) -> bool:
        """Return whether the backup's name has the schedule hash `owner`, or no such hash.

        A name has no hash if an older version created the backup.
        """
        return self.owner in ("", owner)


def make_backup_name(
    volume: str,
    *,
    began_s: float,
    number: int,
    compression: str,
    sealed: bool,
    owner: str = "",
    line: str = "",
    dump: str = "",
    base: int = 0,
) -> str:
    stamp = datetime.fromtimestamp(began_s, UTC).strftime(_STAMP)
    kind = f"{dump}.dump" if dump else f"from{base}.index" if base else "tar"
    parts = (
        f"{flatten_reference(volume)}-{stamp}-{number}",
        owner,
        line,
        kind,
        _SUFFIXES[compression],
        "sealed" if sealed else "",
    )
    return ".".join(filter(None, parts))


def parse_backup_name(text: str) -> BackupName | None:
    """Parse a backup's name, or return None if `text` is not one."""
    match = _NAME.fullmatch(text)
    if match is None:
        return None
    try:
        began = datetime.strptime(match["stamp"], _STAMP).replace(tzinfo=UTC)
    except ValueError:
        return None
    return BackupName(
        text=text,
        volume=match["volume"],
        began_s=began.timestamp(),
        number=int(match["number"]),
        owner=match["owner"] or "",
        line=match["line"] or "",
        dump=match["dump"] or "",
        compression="zstd" if match["suffix"] == "zst" else "gzip",
        sealed=match["sealed"] is not None,
        base=int(match["base"] or 0),
    )


def make_data_object_name(backup: str, token: str) -> str:
    """Return the name of an incremental backup's data object. `token` keeps a rerun from overwriting data in use."""
    return f"{'.data.'.join(backup.rsplit('.index.', 1))}.{token}"


def parse_data_object_name(text: str) -> BackupName | None:
    """Return the backup that wrote the data object named `text`, or None if it is not a data object's name."""
    name = parse_backup_name(".index.".join(text.rpartition(".")[0].rsplit(".data.", 1)))
    return name if name is not None and name.base else None


def list_unused_data_objects(data: Iterable[str], kept: Iterable[BackupName], newest: BackupName) -> list[str]:
    """Return the names of the data objects that no backup in `kept` can need.

    Only data from the same schedule as `newest`, and older than `newest`, is returned, because a later run may be in
    progress.
    """
    last_numbers: dict[tuple[str, str, str, int], int] = {}
    for each in (*kept, newest):
        last_numbers[each.chain] = max(each.number, last_numbers.get(each.chain, 0))
    return [
        text
        for text in data
        if (name := parse_data_object_name(text)) is not None
        and (name.volume, name.owner) == (newest.volume, newest.owner)
        and last_numbers.get(name.chain, 0) < name.number < newest.number
    ]


def select_volume_backups(volume: str, names: Iterable[str]) -> list[BackupName]:
    """Return the backups of `volume` among `names`, newest first.

    Backups of the same schedule are ordered by number, since their times may come from a wrong clock.
    """
    backups = [
        name
        for text in names
        if (name := parse_backup_name(text)) is not None and name.volume == flatten_reference(volume)
    ]
    latest_s: dict[str, float] = {}
    ranks = {}
    for name in sorted(backups, key=lambda name: (name.number, name.began_s), reverse=True):
        latest_s[name.owner] = min(name.began_s, latest_s.get(name.owner, math.inf))
        ranks[name.text] = latest_s[name.owner] if name.owner else name.began_s, name.number, name.began_s
    return sorted(backups, key=lambda name: ranks[name.text], reverse=True)


def list_backups_with_sizes(
    names: Iterable[BackupName], sizes: Mapping[str, int], data: Mapping[str, int]
) -> list[StoredBackup]:
    """Return the backups with their sizes.

    `sizes` has the sizes of the objects in the schedule's folder, and `data` those in its `data` subfolder.
    """
    chains: dict[tuple[str, str, str, int], Counter[int]] = defaultdict(Counter)
    for text, size_bytes in data.items():
        if (source := parse_data_object_name(text)) is not None:
            chains[source.chain][source.number] += size_bytes
    return [
        StoredBackup(
            name.text,
            sizes[name.text] + chains[name.chain][name.number],
            sum(size_bytes for number, size_bytes in chains[name.chain].items() if number < name.number),
        )
        for name in names
    ]


def list_restore_candidates(stored: Iterable[StoredBackup], dump: str, restored_line: str = "") -> list[StoredBackup]:
    """Return the backups of kind `dump` that could be restored by default. With two results, the user must choose.

    `stored` is ordered newest first, or otherwise with the preferred backup first.

    A schedule keeps running after its machine was lost, so its newest backup may be of a new, empty volume. A data
    lineage ends when the volume's data is replaced. An empty volume is suspected if the newest backup is smaller than
    the last backup of any earlier lineage. All lineages count, since a recovery may take several attempts, each with an
    empty volume. Backups of the lineage `restored_line` are trusted, because a user chose that data.
    """
    lasts: dict[str, StoredBackup] = {}
    for each in stored:
        if (name := parse_backup_name(each.name)) is not None and name.dump == dump:
            lasts.setdefault(name.line, each)
    if not lasts:
        return []
    newest, largest = next(iter(lasts.values())), max(lasts.values(), key=lambda each: each.total_bytes)
    is_restored = bool(restored_line) and lasts.get(restored_line) is newest
    return [newest] if largest is newest or is_restored else [newest, largest]


def explain_ambiguous_restore(candidates: Sequence[StoredBackup]) -> str:
    """Return why the user must choose between the results of `list_restore_candidates`.

    Return "" if no choice is needed.
    """
    if len(candidates) < 2:
        return ""
    newest, earlier = (f"{each.name} ({each.total_bytes} bytes)" for each in candidates)
    name = parse_backup_name(candidates[0].name)
    return (
        f"the newest, {newest}, may be of an empty {'database' if name and name.dump else 'volume'}. It is smaller than"
        f" the last one from before the volume's data was replaced, {earlier}"
    )


def select_expired_backups(
    newest_first: list[BackupName], keep: Retention, now_s: float, steps: ClockJumps = NO_STEPS
) -> list[BackupName]:
    """Return the backups that the retention policy `keep` allows to be deleted.

    The newest backup of each kind (archive or dump type) and data lineage never expires. A lineage ends when the
    volume's data is replaced. Backups of another lineage hold different data, and backups of another kind need
    different restore commands, so neither can stand in for that newest backup.
    """
    newest = {(name.line, name.dump): name for name in reversed(newest_first)}
    times_s = _estimate_start_times(newest_first, now_s, steps)
    return [
        name
        for place, (name, began_s) in enumerate(zip(newest_first, times_s, strict=True))
        if name is not newest[name.line, name.dump]
        and ((keep.count is not None and place >= keep.count) or (place >= MIN_KEPT and now_s - began_s > keep.age_s))
    ]


def _estimate_start_times(newest_first: list[BackupName], now_s: float, steps: ClockJumps) -> list[float]:
    """Return the latest possible start time of each backup, in Unix seconds.

    A time in the future is replaced by the time of the next newer backup, and no backup is older than its predecessor.
    """
    times_s, next_s = [], now_s
    for name in newest_first:
        began_s = name.began_s + steps.delay_s(name.began_s)
        next_s = began_s if began_s <= now_s else next_s
        times_s.append(next_s)
    return list(accumulate(reversed(times_s), max))[::-1]
