"""Sorts the tests into tiers, and leaves out those that cannot run on this machine.

quick    need Python and the programs of any Linux: no root, and nothing installed
rest     need root or another program, start real daemons, or are `slow`; with the quick ones they are the full suite
soak     take long, or repeat a shorter test
virtual  boot virtual machines
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.support.history import HistoryMissing

TIERS = {"quick": {"quick"}, "rest": {"rest"}, "full": {"quick", "rest"}, "soak": {"soak"}, "virtual": {"virtual"}}
"""The values of ``--tier`` → the tiers that run."""
REAL_FOLDERS = ("applications", "clients", "conformance", "dashboard", "e2e", "faults", "integration", "lab", "sweep")
"""The folders of `tests` whose tests start real daemons, hosts or browsers."""
BASE_PROGRAMS = """
    awk base64 basename bash cat chmod chown cmp cp cut dash date dd df diff dirname du echo env expr false find flock
    getconf git grep gzip head hostname id install kill ln ls mkdir mkfifo mktemp mv nproc od printenv printf pwd
    readlink realpath rm rmdir sed seq setsid sh sha256sum sleep sort stat stty sync tail tar tee test timeout touch tr
    true truncate tty uname uniq wc which xargs yes
"""
"""All that quick tests find on their PATH, so that they pass where nothing else is installed."""
SOAK_TIMEOUT_S = 3600
"""The limit of a soak that has no `timeout` marker; thousands of seeds outlast the limit of the other tests."""
_LEFT_OUT = "left_out"
_TESTS = Path(__file__).parents[1]


def is_real(test: str) -> bool:
    """Return whether a test, or a test file, is in one of the `REAL_FOLDERS`."""
    return test.split("/", 2)[1] in REAL_FOLDERS


class Tiers:
    """A plugin for pytest.

    Args:
        requirements: by marker, the function that says why tests with it cannot run here, or returns None.
    """

    def __init__(self, config: pytest.Config, requirements: Mapping[str, Callable[[], str | None]]) -> None:
        self._config = config
        self._chosen = TIERS.get(config.getoption("--tier"))
        self._requirements = {marker: cache(explain) for marker, explain in requirements.items()}
        self._not_run: dict[str, list[str]] = {}
        """The tests that were chosen and cannot run, by the reason."""
        if self._chosen == {"quick"} and not hasattr(config, "workerinput"):
            _restrict_path(config)

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        """Importing these folders would take each worker seconds."""
        is_real_folder = collection_path.parent == _TESTS and collection_path.name in REAL_FOLDERS
        return True if is_real_folder and self._chosen == {"quick"} else None

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None]:
        # Only what `-m` and `-k` have selected can be missed.
        yield
        kept, others = [], []
        for item in items:
            if self._chosen is not None and self._find_tier(item) not in self._chosen:
                others.append(item)
            elif (reason := next(self._list_obstacles(item), None)) is not None:
                others.append(item)
                self._not_run.setdefault(reason, []).append(item.nodeid)
            else:
                kept.append(item)
                self._extend_timeout(item)
        self._config.hook.pytest_deselected(items=others)
        items[:] = kept

    def _extend_timeout(self, item: pytest.Item) -> None:
        has_limit = item.get_closest_marker("timeout") or self._config.getoption("timeout") is not None
        if self._find_tier(item) == "soak" and not has_limit:
            item.add_marker(pytest.mark.timeout(SOAK_TIMEOUT_S))

    def _find_tier(self, item: pytest.Item) -> str:
        markers = {marker.name for marker in item.iter_markers()}
        if long := markers & {"soak", "virtual"}:
            return max(long)
        return "rest" if is_real(item.nodeid) or markers & {"needs", "slow", *self._requirements} else "quick"

    def _list_obstacles(self, item: pytest.Item) -> Iterator[str]:
        for marker in item.iter_markers():
            if marker.name == "needs":
                yield from filter(None, map(_explain_missing, marker.args))
            elif marker.name in self._requirements and (reason := self._requirements[marker.name]()):
                yield reason

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Skip a test that reads a missing commit. Nobody with a complete clone would notice a forgotten marker."""
        report = yield
        if call.excinfo and call.excinfo.errisinstance(HistoryMissing) and not self._config.getoption("--require-all"):
            report.outcome = "skipped"
            report.longrepr = (str(item.path), (item.location[1] or 0) + 1, str(call.excinfo.value))
        return report

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Every worker leaves out the same, and the run as a whole names it."""
        self._not_run = getattr(node, "workeroutput", {}).get(_LEFT_OUT, self._not_run)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
        for reason, names in self._not_run.items():
            terminalreporter.section(f"{len(names)} not run: {reason}", sep="-")
            for file, count in Counter(name.partition("::")[0] for name in names).items():
                terminalreporter.line(f"{file}: {count}")
        skipped = Counter(report.longrepr[2] for report in terminalreporter.stats.get("skipped", []))
        for reason, count in skipped.items():
            terminalreporter.line(f"{count} skipped: {reason.removeprefix('Skipped: ')}")
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._chosen is not None:
            terminalreporter.line("No test of this tier matches: try scripts/test with --full, --soak or --virtual.")

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        if (worker := getattr(self._config, "workeroutput", None)) is not None:
            worker[_LEFT_OUT] = self._not_run
        if self._not_run and self._config.getoption("--require-all"):
            session.exitstatus = exitstatus or pytest.ExitCode.TESTS_FAILED


@cache
def _explain_missing(need: str) -> str | None:
    """`need` is ``root``, or the name of a program."""
    if need == "root":
        return None if os.geteuid() == 0 else "not root"
    return None if shutil.which(need) else f"no {need} (scripts/test --full installs it where it can)"


def _restrict_path(config: pytest.Config) -> None:
    """Let this process and its children find only Python and `BASE_PROGRAMS`, until the run ends."""
    folder = tempfile.TemporaryDirectory(prefix="hivemind-path-")
    config.add_cleanup(folder.cleanup)
    # Some tests start programs as another user.
    os.chmod(folder.name, 0o755)
    for name in BASE_PROGRAMS.split():
        if (found := shutil.which(name)) is not None:
            Path(folder.name, name).symlink_to(found)
    Path(folder.name, "python3").symlink_to(Path(sys.executable).resolve())
    os.environ["PATH"] = folder.name
