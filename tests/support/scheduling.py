"""Distributes the tests over machines and xdist workers, by their recorded durations.

A batch is what one worker runs in a row: a file, or neighbouring files that share an expensive fixture. Long batches
start first, so that the workers finish together. Tests with real daemons mostly wait and the others mostly compute, so
both kinds run side by side during the whole run.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from xdist.scheduler import LoadScopeScheduling

from tests.support.durations import get_area, get_default, read_durations
from tests.support.tiers import get_file, is_real, list_test_files

SHARING = {
    "tests/clients": math.inf,
    "tests/conformance": math.inf,
    "tests/dashboard": 300.0,
    "tests/e2e": 300.0,
    "tests/tidy": math.inf,
}
"""Folders whose files share a cluster, a lab or the parsed sources, with the seconds that a batch may take. Each batch
pays for these fixtures once."""


@dataclass
class Batch:
    files: list[str]
    seconds: float

    @property
    def name(self) -> str:
        return self.files[0]

    @property
    def waits(self) -> bool:
        return is_real(self.name)


def plan_batches(files: Iterable[str], recorded: Mapping[str, float]) -> list[Batch]:
    batches: list[Batch] = []
    for file in files:
        area, seconds = get_area(file), recorded.get(file, get_default(file).elapsed_s)
        last = batches[-1] if batches else None
        if last and area in SHARING and get_area(last.name) == area and last.seconds + seconds <= SHARING[area]:
            last.files.append(file)
            last.seconds += seconds
        else:
            batches.append(Batch([file], seconds))
    return batches


def choose_batch(queued: Sequence[Batch], running: Sequence[Batch]) -> Batch:
    """Return the longest batch of the kind that has the most work left per worker."""
    backlog_s = {}
    for waits in (True, False):
        workers = sum(batch.waits == waits for batch in running)
        # The half rounds to the nearest number of workers. A whole one would favour the larger kind.
        backlog_s[waits] = sum(batch.seconds for batch in queued if batch.waits == waits) / (workers + 0.5)
    return max(queued, key=lambda batch: (backlog_s[batch.waits], batch.seconds))


def plan_shards(batches: Iterable[Batch], count: int) -> list[list[Batch]]:
    """Give each batch, the longest first, to the shard with the least work."""
    shards: list[list[Batch]] = [[] for _ in range(count)]
    for batch in sorted(batches, key=lambda batch: batch.seconds, reverse=True):
        min(shards, key=lambda shard: sum(each.seconds for each in shard)).append(batch)
    return shards


class Shard:
    """A pytest plugin for ``--shard K/N``, which collects only the files of that shard."""

    def __init__(self, config: pytest.Config, text: str) -> None:
        number, _, count = text.partition("/")
        if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
            raise pytest.UsageError(f"--shard: expected K/N with K from 1 to N, got {text!r}")
        files = list_test_files(config.rootpath)
        shard = plan_shards(plan_batches(files, read_durations(config)), int(count))[int(number) - 1]
        self._others = {config.rootpath / file for file in set(files).difference(*(batch.files for batch in shard))}

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return collection_path in self._others or None


class ByDuration(LoadScopeScheduling):  # type: ignore[misc]  # xdist has no types
    """An xdist scheduler whose scopes are batches."""

    def __init__(self, config: pytest.Config, log: Any) -> None:
        super().__init__(config, log)
        self._batches: dict[str, Batch] = {}
        """By each of their files."""
        self._running: dict[object, Batch] = {}

    def _split_scope(self, nodeid: str) -> str:
        if not self._batches:
            batches = plan_batches(dict.fromkeys(map(get_file, self.collection)), read_durations(self.config))
            self._batches = {file: batch for batch in batches for file in batch.files}
        return self._batches[get_file(nodeid)].name

    def _assign_work_unit(self, node: Any) -> None:
        # xdist counts the tests of all of a worker's batches after each test, also those of finished ones.
        assigned = self.assigned_work[node]
        self.assigned_work[node] = {name: tests for name, tests in assigned.items() if not all(tests.values())}
        others = [batch for other, batch in self._running.items() if other is not node]
        batch = self._running[node] = choose_batch([self._batches[name] for name in self.workqueue], others)
        self.workqueue.move_to_end(batch.name, last=False)
        super()._assign_work_unit(node)

    def _reschedule(self, node: Any) -> None:
        # A worker starts a test only when it knows the next one. Any earlier, it would reserve a batch that another
        # worker could start first.
        if not self.workqueue or self._pending_of(self.assigned_work[node]) <= 1:
            super()._reschedule(node)
