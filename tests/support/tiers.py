"""Sorts the tests into tiers, and leaves out those that cannot run on this machine.

unit       need Python and the programs of any Linux: no root, and nothing installed
slow       the same, but are marked `slow`; with the unit tests they are the in-process tests
real       need root or another program, or start real daemons
guarantee  the real tests that are marked `guarantee`, and never rotate
soak       take long, or repeat a shorter test
virtual    boot virtual machines

The default run has the unit tests of the files in default_run.py, and `scripts/check` those of static_run.py.
"""

import os
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.support import default_run, static_run
from tests.support.history import HistoryMissing
from tests.support.skips import get_reason

IN_PROCESS = frozenset({"unit", "slow"})
TIERS = {
    "default": {"unit"},
    "unit": {"unit"},
    "other-unit": {"unit"},
    "static": {*IN_PROCESS},
    "in-process": {*IN_PROCESS},
    "real": {"guarantee", "real"},
    "full": {*IN_PROCESS, "guarantee", "real"},
    "soak": {"soak"},
    "virtual": {"virtual"},
}
"""The values of ``--tier`` → the tiers that run."""
REAL_FOLDERS = ("applications", "clients", "conformance", "dashboard", "e2e", "faults", "integration", "lab", "sweep")
"""The folders of `tests` whose tests start real daemons, hosts or browsers."""
BASE_PROGRAMS = """
    awk base64 basename bash cat chmod chown cmp cp cut dash date dd df diff dirname du echo env expr false find flock
    getconf git grep gzip head hostname id install kill ln ls mkdir mkfifo mktemp mv nproc od printenv printf pwd
    readlink realpath rm rmdir sed seq setsid sh sha256sum sleep sort stat stty sync tail tar tee test timeout touch tr
    true truncate tty uname uniq wc which xargs yes
"""
"""All that in-process tests find on their PATH, so that they pass where nothing else is installed."""
SOAK_TIMEOUT_S = 3600
"""The limit of a soak that has no `timeout` marker; thousands of seeds outlast the limit of the other tests."""
_LEFT_OUT = "left_out"
_TESTS = Path(__file__).parents[1]
_OTHER_RUNS = """\
Left out                                               To run them
the unit tests of the other files                      ./scripts/test --unit, or ./scripts/test PATH
slow tests, and those with Docker and other programs   ./scripts/test --full (as root; installs programs)
long runs and virtual machines                         ./scripts/test --soak, ./scripts/test --virtual"""


def is_real(test: str) -> bool:
    """Return whether a test, or a test file, is in one of the `REAL_FOLDERS`."""
    return test.split("/", 2)[1] in REAL_FOLDERS


def get_function(test: str) -> str:
    """Return a test's ID without its parameters."""
    return test.partition("[")[0]


def get_file(test: str) -> str:
    return test.partition("::")[0]


def list_test_files(root: Path) -> list[str]:
    return sorted(path.relative_to(root).as_posix() for path in (root / "tests").rglob("test_*.py"))


def find_run(config: pytest.Config) -> str | None:
    """Return the key of `TIERS` for this run. Paths and filters select from all unit tests."""
    run: str | None = config.getoption("--tier")
    has_filter = any(config.getoption(name, None) for name in ("keyword", "markexpr", "lf"))
    return "unit" if run == "default" and (has_filter or config.args_source == config.ArgsSource.ARGS) else run


def mark_repetitions(items: Iterable[pytest.Item]) -> None:
    """Mark the cases of a test with `soak_after(N)` as soaks, except for its first N."""
    cases: Counter[str] = Counter()
    for item in items:
        if marker := item.get_closest_marker("soak_after"):
            function = get_function(item.nodeid)
            if item.get_closest_marker("soak"):
                raise pytest.UsageError(f"{function} has both `soak_after` and `soak`: keep one of them")
            cases[function] += 1
            if cases[function] > marker.args[0]:
                item.add_marker("soak")


class Tiers:
    """A plugin for pytest.

    Args:
        requirements: by marker, the function that says why tests with it cannot run here, or returns None.
    """

    def __init__(self, config: pytest.Config, requirements: Mapping[str, Callable[[], str | None]]) -> None:
        self._config = config
        self._run = find_run(config)
        self._chosen = TIERS.get(self._run or "")
        self._requirements = {marker: cache(explain) for marker, explain in requirements.items()}
        self._not_run: dict[str, list[str]] = {}
        """The tests that were chosen and cannot run, by the reason."""
        self.only_long: list[str] = []
        """The collected files that have no test in the full suite."""
        self._is_in_process = self._chosen is not None and self._chosen <= IN_PROCESS
        if self._is_in_process and not hasattr(config, "workerinput"):
            _restrict_path(config)

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        """Importing files without a chosen test would take each worker seconds."""
        if not self._is_in_process or _TESTS not in collection_path.parents:
            return None
        path = collection_path.relative_to(_TESTS.parent).as_posix()
        match self._run:
            case "default":
                is_ignored = not _overlaps(path, default_run.FILES)
            case "static":
                is_ignored = not _overlaps(path, static_run.PATHS)
            case "other-unit":
                is_ignored = is_real(path) or path in default_run.FILES
            case "in-process":
                is_ignored = is_real(path) or path in static_run.PATHS
            case _:
                is_ignored = is_real(path)
        return is_ignored or None

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None]:
        mark_repetitions(items)
        self._check_guarantees(items)
        in_suite = {get_file(item.nodeid) for item in items if self.find_tier(item) in TIERS["full"]}
        self.only_long = sorted({get_file(item.nodeid) for item in items} - in_suite)
        repetitions = self._list_repetitions(items) if self._config.getoption("--first-cases") else set()
        # Only what `-m` and `-k` have selected can be missed.
        yield
        kept, others = [], []
        for item in items:
            if item in repetitions or (self._chosen is not None and self.find_tier(item) not in self._chosen):
                others.append(item)
            elif (reason := next(self._list_skip_reasons(item), None)) is not None:
                others.append(item)
                self._not_run.setdefault(reason, []).append(item.nodeid)
            else:
                kept.append(item)
                self._extend_timeout(item)
        self._config.hook.pytest_deselected(items=others)
        items[:] = kept

    def _check_guarantees(self, items: list[pytest.Item]) -> None:
        """Refuse a guarantee that has only long cases, because CI would then check nothing of it."""
        if any("::" in arg for arg in self._config.args):
            # The arguments may select only a long case.
            return
        marked = {get_function(item.nodeid) for item in items if item.get_closest_marker("guarantee")}
        kept = {get_function(item.nodeid) for item in items if self.find_tier(item) == "guarantee"}
        if lost := sorted(marked - kept):
            raise pytest.UsageError(f"a guarantee requires a case that is no soak: {', '.join(lost)}")

    def _list_repetitions(self, items: list[pytest.Item]) -> set[pytest.Item]:
        """Return the long cases that `--first-cases` leaves out: all of a function that has a case in the full suite,
        and otherwise all but the first."""
        covered = {get_function(item.nodeid) for item in items if self.find_tier(item) in TIERS["full"]}
        repetitions = set()
        for item in items:
            if self.find_tier(item) not in TIERS["full"] and get_function(item.nodeid) in covered:
                repetitions.add(item)
            covered.add(get_function(item.nodeid))
        return repetitions

    def _extend_timeout(self, item: pytest.Item) -> None:
        has_limit = item.get_closest_marker("timeout") or self._config.getoption("timeout") is not None
        if self.find_tier(item) == "soak" and not has_limit:
            item.add_marker(pytest.mark.timeout(SOAK_TIMEOUT_S))

    def find_tier(self, item: pytest.Item) -> str:
        markers = {marker.name for marker in item.iter_markers()}
        if long := markers & {"soak", "virtual"}:
            return max(long)
        if "guarantee" in markers:
            return "guarantee"
        if is_real(item.nodeid) or markers & {"needs", *self._requirements}:
            return "real"
        return "slow" if "slow" in markers else "unit"

    def _list_skip_reasons(self, item: pytest.Item) -> Iterator[str]:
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
        output = getattr(node, "workeroutput", {})
        self._not_run = output.get(_LEFT_OUT, self._not_run)

    @pytest.hookimpl(trylast=True)
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
        for reason, names in self._not_run.items():
            terminalreporter.section(f"{len(names)} not run: {reason}", sep="-")
            for file, count in Counter(map(get_file, names)).items():
                terminalreporter.line(f"{file}: {count}")
        skipped = Counter(map(get_reason, terminalreporter.stats.get("skipped", [])))
        for reason, count in skipped.items():
            terminalreporter.line(f"{count} skipped: {reason}")
        if self._run == "default":
            files = len(list_test_files(self._config.rootpath))
            terminalreporter.section(f"this run has the unit tests of {len(default_run.FILES)} of {files} files", "-")
            terminalreporter.line(_OTHER_RUNS)
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._chosen is not None:
            terminalreporter.line("No test of this tier matches: try scripts/test with --full, --soak or --virtual.")

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        if (worker := getattr(self._config, "workeroutput", None)) is not None:
            worker[_LEFT_OUT] = self._not_run
        if self._not_run and self._config.getoption("--require-all"):
            session.exitstatus = exitstatus or pytest.ExitCode.TESTS_FAILED


def _overlaps(path: str, chosen: Iterable[str]) -> bool:
    """Return whether a file or folder is, contains, or is inside one of the chosen paths."""
    return any(f"{each}/".startswith(f"{path}/") or path.startswith(f"{each}/") for each in chosen)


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
