"""Measures each test file's elapsed time and CPU time, and updates the record from these measurements.

    HIVEMIND_TEST_DURATIONS=FOLDER .ci/run
    .venv/bin/python -m tests.support.duration_recorder FOLDER

A run with that variable writes only to FOLDER, so it also works in `.ci/bare`, which tests a copy of the checkout.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Generator
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import psutil
import pytest

from tests.support.durations import RECORDED_TIERS, Duration, Record, read_record, write_record
from tests.support.tiers import Tiers, get_file

VARIABLE = "HIVEMIND_TEST_DURATIONS"


def find_folder(config: pytest.Config) -> Path | None:
    """Return the folder for this run's measurements, or None if the run records nothing."""
    # Some tests run pytest themselves. Those runs must not inherit the variable.
    folder = getattr(config, "workerinput", os.environ).pop(VARIABLE, None)
    return Path(folder).resolve() if folder else None


def measure_cpu_s() -> float:
    """Return the CPU time of this process and its descendants, including those that have ended."""
    total_s = sum(os.times()[:4])
    # The kernel adds a child's time to its parent's only after the child has ended, and fork servers outlive a test.
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            total_s += sum(process.cpu_times()[:4])
    return total_s


class DurationRecorder:
    """A pytest plugin. Each process that runs tests writes its measurements to a file of its own in `folder`."""

    def __init__(self, folder: Path, tiers: Tiers) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._tiers = tiers
        self._measured: dict[tuple[str, str], Duration] = {}
        """By tier and file."""
        self._failed: set[str] = set()
        self._batch: list[pytest.Item] = []
        """The consecutive tests of one tier and file being measured. Listing processes for each test is too slow."""
        self._start_s = self._start_cpu_s = 0.0

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput[VARIABLE] = str(self._folder)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, Any, Any]:
        if not self._batch:
            self._start_s, self._start_cpu_s = time.perf_counter(), measure_cpu_s()
        self._batch.append(item)
        result = yield
        if nextitem is None or self._get_key(nextitem) != self._get_key(item):
            self._end_batch(self._get_key(item))
        return result

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._failed.add(get_file(report.nodeid))

    def pytest_sessionfinish(self) -> None:
        record: Record = {tier: {} for tier in RECORDED_TIERS}
        record["rest"] |= dict.fromkeys(self._tiers.only_long, Duration(0.0))
        for (tier, file), duration in self._measured.items():
            # A failed test may have ended early, or waited for its timeout.
            if tier in record and file not in self._failed:
                record[tier][file] = duration
        (self._folder / f"{time.time_ns()}-{os.getpid()}.json").write_bytes(msgspec.json.encode(record))

    def _get_key(self, item: pytest.Item) -> tuple[str, str]:
        return self._tiers.find_tier(item), get_file(item.nodeid)

    def _end_batch(self, key: tuple[str, str]) -> None:
        before = self._measured.get(key, Duration(0.0, cpu_s=0.0))
        elapsed_s, cpu_s = before.elapsed_s + time.perf_counter() - self._start_s, None
        if before.cpu_s is not None and all(map(self._tiers.is_in_process, self._batch)):
            # The total falls if a descendant is orphaned.
            cpu_s = round(before.cpu_s + max(measure_cpu_s() - self._start_cpu_s, 0.0), 2)
        self._measured[key] = Duration(round(elapsed_s, 2), cpu_s)
        self._batch.clear()


def update_record(root: Path, folder: Path) -> int:
    """Store the newest measurement of each file in `folder`, drop deleted files, and return how many were measured."""
    record, measured = read_record(root), set[str]()
    for path in sorted(folder.glob("*.json")):
        for tier, files in msgspec.json.decode(path.read_bytes(), type=Record).items():
            record.setdefault(tier, {}).update(files)
            measured.update(files)
    if measured:
        write_record(root, record)
    return len(measured)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if not (count := update_record(Path(__file__).parents[2], Path(sys.argv[1]))):
        sys.exit(f"{sys.argv[1]} has no measurements: run the tests with {VARIABLE} set to it")
    print(f"recorded {count} files")
