"""Saves the outcome, elapsed time and CPU time of each test in a folder, as soon as the test has ended.

duration_recorder.py updates the record from that folder, and `--resume` leaves out the files that have passed in it.
"""

import os
import time
from collections import Counter, defaultdict
from collections.abc import Generator, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import psutil
import pytest

from tests.support.cpu_clock import CpuClock, why_no_cpu_clock
from tests.support.durations import Duration
from tests.support.tiers import Tiers, get_file

VARIABLE = "HIVEMIND_TEST_DURATIONS"
ENGINE_VARIABLE = "HIVEMIND_TEST_ENGINE_PID"
"""The process of the Docker engine that `scripts/test` has started for all workers."""
_LISTED = 10


class Measurement(msgspec.Struct, frozen=True):
    """One run of a test. `test` is a file, with no duration, if that has only long tests."""

    test: str
    tier: str
    duration: Duration
    passed: bool = True


def register_measurements(config: pytest.Config, tiers: Tiers) -> None:
    """Register the plugins of this module, if the run has a folder for its measurements."""
    is_worker = hasattr(config, "workerinput")
    # Some tests run pytest themselves. Those runs must not inherit the variable.
    name = getattr(config, "workerinput", os.environ).pop(VARIABLE, None)
    if not name:
        if config.getoption("--resume"):
            raise pytest.UsageError(f"--resume requires {VARIABLE}, the folder with the earlier results")
        return
    if reason := why_no_cpu_clock():
        raise pytest.UsageError(f"{VARIABLE} is set, but {reason}; run the tests as root")
    folder = Path(name).resolve()
    if not is_worker:
        config.pluginmanager.register(Journal(config, folder))
    if is_worker or not config.getoption("numprocesses", None):
        config.pluginmanager.register(Meter(config, tiers))
    if config.getoption("--resume"):
        config.pluginmanager.register(Resume(folder))


def read_measurements(folder: Path) -> list[Measurement]:
    """Return the newest measurement of each test in a folder and its subfolders."""
    decoder = msgspec.json.Decoder(Measurement)
    newest = {}
    for path in sorted(folder.rglob("*.jsonl"), key=lambda path: path.name):
        # A run that was killed may have left half a line.
        lines, _, _ = path.read_bytes().rpartition(b"\n")
        for measurement in decoder.decode_lines(lines):
            newest[measurement.test] = measurement
    return list(newest.values())


def list_unfinished_files(tests: Iterable[str], measurements: Iterable[Measurement]) -> set[str]:
    """Return the files in which one of these tests has not passed yet."""
    passed = {each.test for each in measurements if each.passed}
    return {get_file(test) for test in tests if test not in passed}


class Meter:
    """A pytest plugin for a process that runs tests. It adds each test's CPU time to its last report."""

    def __init__(self, config: pytest.Config, tiers: Tiers) -> None:
        self._tiers = tiers
        self._clock = CpuClock()
        config.add_cleanup(self._clock.close)
        self._counted_s = 0.0
        self._only_long: list[str] = []

    def pytest_collection_finish(self) -> None:
        self._counted_s = self._clock.read_s()
        self._only_long = self._tiers.only_long

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            now_s = self._clock.read_s()
            # xdist sends all attributes of a report to the main process.
            vars(report).update(
                tier=self._tiers.find_tier(item),
                cpu_s=now_s - self._counted_s,
                uses_engine=item.get_closest_marker("docker") is not None,
                only_long=self._only_long,
            )
            self._counted_s, self._only_long = now_s, []
        return report


class Journal:
    """A pytest plugin for the main process, which writes one line per test to a new file in `folder`.

    The workers share one Docker engine. A test that uses it is charged with the engine's CPU time since the previous
    such test ended, so the sum is exact, and a single test's share is an estimate.
    """

    def __init__(self, config: pytest.Config, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self._folder = folder
        self._file = (folder / f"{time.time_ns()}.jsonl").open("wb", buffering=0)
        self._engine = CpuClock(_list_engine_threads())
        config.add_cleanup(self._file.close)
        config.add_cleanup(self._engine.close)
        self._engine_counted_s = 0.0
        self._reports: defaultdict[str, list[pytest.TestReport]] = defaultdict(list)
        self._cpu_by_file: defaultdict[str, float] = defaultdict(float)

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput[VARIABLE] = str(self._folder)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports[report.nodeid].append(report)
        if report.when != "teardown":
            return
        reports, cpu_s = self._reports.pop(report.nodeid), report.cpu_s
        if report.uses_engine:
            engine_s = self._engine.read_s()
            cpu_s += engine_s - self._engine_counted_s
            self._engine_counted_s = engine_s
        duration = Duration(sum(each.duration for each in reports), cpu_s)
        self._write(Measurement(report.nodeid, report.tier, duration, not any(each.failed for each in reports)))
        for file in report.only_long:
            self._write(Measurement(file, "real", Duration()))
        self._cpu_by_file[get_file(report.nodeid)] += cpu_s

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section(f"CPU time of the tests: {sum(self._cpu_by_file.values()):.0f} s", sep="-")
        for file, cpu_s in Counter(self._cpu_by_file).most_common(_LISTED):
            terminalreporter.line(f"{cpu_s:7.1f} s  {file}")

    def _write(self, measurement: Measurement) -> None:
        self._file.write(msgspec.json.encode(measurement) + b"\n")


class Resume:
    """A pytest plugin for ``--resume``. A file runs again as a whole, since its tests may share a cluster."""

    def __init__(self, folder: Path) -> None:
        self._measurements = read_measurements(folder)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
        # `Tiers` was registered earlier, so it has made its choice when this continues.
        yield
        files = list_unfinished_files((item.nodeid for item in items), self._measurements)
        config.hook.pytest_deselected(items=[item for item in items if get_file(item.nodeid) not in files])
        items[:] = [item for item in items if get_file(item.nodeid) in files]

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK


def _list_engine_threads() -> list[int]:
    if not (pid := os.environ.get(ENGINE_VARIABLE)):
        return []
    engine = psutil.Process(int(pid))
    threads: list[int] = []
    for process in (engine, *engine.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            threads.extend(thread.id for thread in process.threads())
    return threads
