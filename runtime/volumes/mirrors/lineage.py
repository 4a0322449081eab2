"""The names of a writer's snapshots, which tell whether a mirror has data that the writer has lost. Pure.

A name has the writer's copy, the run of `Rounds` that took the snapshot, and its number in that run. The writer keeps
the highest number of each run. A snapshot of its own copy beyond these shows that its disk went back.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Iterable, Mapping

MOST_RUNS = 200
"""A mirror that was away for more restarts of the writer gets a kept copy although its data is not newer."""
_NAME = re.compile(r"([0-9a-f]{8})([0-9a-f]{8})([0-9a-f]{8})[0-9a-f]{8}")


def mint_run() -> str:
    return secrets.token_hex(4)


def name_snapshot(engine_name: str, run: str, number: int) -> str:
    """Return a new name. Its end is random, since a machine that resumes from a snapshot repeats its numbers."""
    return f"{_mark(engine_name)}{run}{number:08x}{secrets.token_hex(4)}"


def note_taken(taken: Mapping[str, int], names: Iterable[str]) -> dict[str, int]:
    """Return `taken`, the highest number by run, with those of the snapshots `names`."""
    runs = dict(taken)
    for _, run, number in (match.groups() for match in map(_NAME.fullmatch, names) if match):
        runs[run] = max(int(number, 16), runs.get(run, 0))
    return dict(list(runs.items())[-MOST_RUNS:])


def is_forgotten(taken: Mapping[str, int], engine_name: str, name: str) -> bool:
    """Return whether the snapshot is of the copy, and later than all that its writer remembers."""
    match = _NAME.fullmatch(name)
    return match is not None and match[1] == _mark(engine_name) and int(match[3], 16) > taken.get(match[2], 0)


def _mark(engine_name: str) -> str:
    return hashlib.sha256(engine_name.encode()).hexdigest()[:8]
