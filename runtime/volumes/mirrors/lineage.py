"""Names a writer's snapshots so that it can detect when a mirror has data that the writer has lost.

A name encodes the writer's copy of the volume, the run (the `SnapshotRounds` instance, which is new after each restart)
that took the snapshot, and the snapshot's sequence number in that run. The writer stores the highest number of each
run. A snapshot of its own copy with a higher number proves that its disk was rolled back. This module does no I/O.
"""

import hashlib
import re
import secrets
from collections.abc import Iterable, Mapping

MAX_RUNS = 200
"""How many writer runs (restarts) are remembered. A mirror that misses more restarts than this is wrongly assumed to
have newer data, and retains a needless copy.
"""
_NAME = re.compile(r"([0-9a-f]{8})([0-9a-f]{8})([0-9a-f]{8})[0-9a-f]{8}")


def new_writer_run_id() -> str:
    return secrets.token_hex(4)


def name_snapshot(engine_name: str, run: str, number: int) -> str:
    """Return a new snapshot name.

    It ends in random digits, since a machine restored from a snapshot repeats numbers.
    """
    return f"{_hash_engine_volume_name(engine_name)}{run}{number:08x}{secrets.token_hex(4)}"


def update_highest_snapshot_numbers(taken: Mapping[str, int], names: Iterable[str]) -> dict[str, int]:
    """Return `taken`, the highest sequence number of each run, updated with the snapshots in `names`."""
    runs = dict(taken)
    for _, run, number in (match.groups() for match in map(_NAME.fullmatch, names) if match):
        runs[run] = max(int(number, 16), runs.get(run, 0))
    return dict(list(runs.items())[-MAX_RUNS:])


def is_forgotten(taken: Mapping[str, int], engine_name: str, name: str) -> bool:
    """Return whether the writer's disk has lost snapshot `name`.

    That is so if it was taken of the engine volume `engine_name`, but is newer than any snapshot that the writer
    remembers.
    """
    match = _NAME.fullmatch(name)
    return (
        match is not None
        and match[1] == _hash_engine_volume_name(engine_name)
        and int(match[3], 16) > taken.get(match[2], 0)
    )


def _hash_engine_volume_name(engine_name: str) -> str:
    return hashlib.sha256(engine_name.encode()).hexdigest()[:8]
