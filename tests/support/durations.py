"""Measures how long tests take, prints that after each run, and keeps the record for the scheduler and the budget."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from statistics import median

import pytest

from tests.support.tiers import TIERS, Tiers, get_file

RECORD = Path("tests/durations.json")
"""Seconds by tier and test file, relative to the root of the checkout. A file with only long tests has 0 in `rest`."""
RECORDED_TIERS = ("unit", "rest")
_LISTED = 10
_REPORTED_FROM_S = 10.0
"""A shorter run is a single test or file, where the report would only hide the result."""
_MIN_COMPARED_FILES = 10
_MIN_COMPARED_S = 1.0


def read_durations(config: pytest.Config) -> dict[str, float]:
    """Return the recorded seconds of each test file, for the tiers of this run."""
    record = read_record(config.rootpath)
    tiers = TIERS.get(config.getoption("--tier"), RECORDED_TIERS)
    return _add_up(entry for tier in tiers for entry in record.get(tier, {}).items())


def get_area(test: str) -> str:
    """Return the folder directly below `tests`, such as ``tests/api``."""
    return "/".join(get_file(test).split("/")[:2])


def format_report(tests: Mapping[str, float], recorded: Mapping[str, float]) -> Iterator[str]:
    """Yield the time per area and the slowest tests. Shares reveal growth on a machine of any speed."""
    measured = _add_up((get_area(test), seconds) for test, seconds in tests.items())
    before = _add_up((get_area(file), recorded.get(file, 0.0)) for file in set(map(get_file, tests)))
    total_s, total_before_s = sum(measured.values()), sum(before.values()) or 1.0
    yield f"{'area':<20}{'seconds':>8}{'share':>8}{'recorded':>10}{'share':>8}"
    for area in sorted(measured, key=measured.__getitem__, reverse=True):
        now_s, before_s = measured[area], before[area]
        yield f"{area:<20}{now_s:8.1f}{now_s / total_s:8.1%}{before_s:10.1f}{before_s / total_before_s:8.1%}"
    yield "slowest tests, with their fixtures:"
    for test in sorted(tests, key=tests.__getitem__, reverse=True)[:_LISTED]:
        yield f"{tests[test]:7.1f} s  {test}"


def rescale(measured: Mapping[str, float], recorded: Mapping[str, float]) -> dict[str, float]:
    """Convert the seconds of files to the speed of the recorded machine, so that the budget is the same on any machine.

    Most files of a run are unchanged, so their median ratio compares the machines. A few files say too little.
    """
    known = [file for file in measured if min(measured[file], recorded.get(file, 0.0)) >= _MIN_COMPARED_S]
    factor = median(recorded[file] / measured[file] for file in known) if len(known) >= _MIN_COMPARED_FILES else 1.0
    return {file: seconds * factor for file, seconds in measured.items()}


class Durations:
    """A pytest plugin for the main process. It never changes the result of a run."""

    def __init__(self, config: pytest.Config, tiers: Tiers) -> None:
        if config.getoption("--record-durations") and TIERS.get(config.getoption("--tier")) not in ({"unit"}, {"rest"}):
            raise pytest.UsageError("--record-durations: expected unit tests or --rest")
        self._config = config
        self._tiers = tiers
        self._tests: defaultdict[str, float] = defaultdict(float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._tests[report.nodeid] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if sum(self._tests.values()) >= _REPORTED_FROM_S:
            terminalreporter.section("durations, summed over all workers", sep="-")
            for line in format_report(self._tests, read_durations(self._config)):
                terminalreporter.line(line)
        if self._config.getoption("--record-durations"):
            self._record()

    def _record(self) -> None:
        """Update the files that ran, and drop those that no longer exist."""
        root, (tier,) = self._config.rootpath, TIERS[self._config.getoption("--tier")]
        record = read_record(root)
        measured = _add_up((get_file(test), seconds) for test, seconds in self._tests.items())
        record[tier] |= rescale(measured, record[tier])
        record["rest"] |= dict.fromkeys(self._tiers.only_long, 0.0)
        for name, files in record.items():
            record[name] = {file: round(seconds, 1) for file, seconds in files.items() if (root / file).exists()}
        (root / RECORD).write_text(json.dumps(record, indent=1, sort_keys=True) + "\n")


def read_record(root: Path) -> dict[str, dict[str, float]]:
    record: dict[str, dict[str, float]] = json.loads((root / RECORD).read_text())
    return record


def _add_up(entries: Iterable[tuple[str, float]]) -> dict[str, float]:
    sums: defaultdict[str, float] = defaultdict(float)
    for name, seconds in entries:
        sums[name] += seconds
    return dict(sums)
