"""The recorded durations of the test files, for the scheduler and the budget, and the report after each run."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path

import msgspec
import pytest

from tests.support.tiers import TIERS, get_file, is_real, list_test_files

RECORD = Path("tests/durations.json")
"""Relative to the root of the checkout. duration_recorder.py updates it."""
STEPS = "steps"
"""The key of the record for the steps of `.ci/run`. Their CPU time excludes the tests that they run."""
_LISTED = 10
_REPORTED_FROM_S = 10.0
"""A shorter run is a single test or file, where the report would only hide the result."""


class Duration(msgspec.Struct, frozen=True):
    """The time that a step takes, or a file's tests of one tier with their fixtures.

    Attributes:
        elapsed_s: the wall time, by which the scheduler orders the files.
        cpu_s: the CPU time, including daemons, hosts, engines and containers. The budget and the rotation use it.
    """

    elapsed_s: float = 0.0
    cpu_s: float = 0.0

    def __add__(self, other: Duration) -> Duration:
        return Duration(self.elapsed_s + other.elapsed_s, self.cpu_s + other.cpu_s)


Record = dict[str, dict[str, Duration]]
"""By tier and test file, and by `STEPS` and name. A file with only long tests has 0 in `real`."""


def get_default(file: str) -> Duration:
    """Return the estimate for a file that has no record."""
    return Duration(60.0, 20.0) if is_real(file) else Duration(2.0, 2.0)


def estimate(record: Record, file: str, tiers: Collection[str]) -> Duration:
    """Return the duration of a file's tests of these tiers. An unrecorded file counts in its folder's usual tier."""
    if not set(tiers) <= TIERS["full"]:
        # Long tests have no record.
        return get_default(file)
    if any(file in files for files in record.values()):
        return sum((record.get(tier, {}).get(file, Duration()) for tier in tiers), Duration())
    usual_tier = "real" if is_real(file) else "unit"
    return get_default(file) if usual_tier in tiers else Duration()


def read_durations(config: pytest.Config) -> dict[str, float]:
    """Return the expected elapsed seconds of each test file, for the tiers of this run."""
    record = read_record(config.rootpath)
    tiers = TIERS[config.getoption("--tier") or "full"]
    return {file: estimate(record, file, tiers).elapsed_s for file in list_test_files(config.rootpath)}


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


class DurationReport:
    """A pytest plugin for the main process. It never changes the result of a run."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._tests: defaultdict[str, float] = defaultdict(float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._tests[report.nodeid] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if sum(self._tests.values()) >= _REPORTED_FROM_S:
            terminalreporter.section("durations, summed over all workers", sep="-")
            for line in format_report(self._tests, read_durations(self._config)):
                terminalreporter.line(line)


def read_record(root: Path) -> Record:
    return msgspec.json.decode((root / RECORD).read_bytes(), type=Record)


def write_record(root: Path, record: Record) -> None:
    """Write the steps and the files that still exist, one per line."""

    def format_tier(tier: str) -> str:
        lines = []
        for name, each in sorted(record[tier].items()):
            if tier == STEPS or (root / name).exists():
                rounded = Duration(_round_up(each.elapsed_s), _round_up(each.cpu_s))
                lines.append(f'  "{name}": {msgspec.json.encode(rounded).decode()}')
        return f' "{tier}": {{\n' + ",\n".join(lines) + "\n }"

    (root / RECORD).write_text("{\n" + ",\n".join(map(format_tier, sorted(record))) + "\n}\n")


def _round_up(seconds: float) -> float:
    """Round to hundredths. Only a file without tests may get 0."""
    return max(round(seconds, 2), 0.01) if seconds > 0 else 0.0


def _add_up(entries: Iterable[tuple[str, float]]) -> dict[str, float]:
    sums: defaultdict[str, float] = defaultdict(float)
    for name, seconds in entries:
        sums[name] += seconds
    return dict(sums)
