"""The default run and CI stay within their budgets. The times are recorded ones, so a slow machine fails nothing."""

from __future__ import annotations

import pytest

from tests.conformance.cases import headings
from tests.support import default_run
from tests.support.durations import Duration, Record, get_default, read_record
from tests.support.tiers import list_test_files
from tests.tidy.sources import PACKAGES, ROOT

DEFAULT_RUN_BUDGET_S = 60
"""Summed over all workers."""
CI_BUDGET_S = 3600
"""For `.ci/run` on an idle machine. Never raise a budget: make tests cheaper, or move repetitions to the soaks."""
CORES = 2
WORKERS = 5
"""Of `scripts/test --rest`."""
SETUP_S = 300
"""The allowance for installing, the demo's tour, the checks, and collecting the tests."""
_ADVICE = "make tests cheaper, or mark repetitions `soak`: see Durations and scheduling in development.md"
RECORD = read_record(ROOT)


def estimate_ci_s(record: Record, files: list[str]) -> float:
    """Return the duration of `.ci/run`. In-process tests share the cores, and each other test occupies a worker."""
    total_s = float(SETUP_S)
    for file in files:
        for each in [tier[file] for tier in record.values() if file in tier] or [get_default(file)]:
            total_s += each.elapsed_s / WORKERS if each.cpu_s is None else each.cpu_s / CORES
    return total_s


def test_the_default_run_is_within_its_budget() -> None:
    durations = [RECORD["unit"].get(file, get_default(file)) for file in default_run.FILES]
    total_s = sum(each.elapsed_s if each.cpu_s is None else each.cpu_s for each in durations)
    assert total_s <= DEFAULT_RUN_BUDGET_S, _ADVICE


def test_ci_is_within_its_budget() -> None:
    assert estimate_ci_s(RECORD, list_test_files(ROOT)) <= CI_BUDGET_S, _ADVICE


@pytest.mark.parametrize(
    ("file", "duration", "added_s"),
    [
        pytest.param("tests/sim/test_new.py", Duration(9000, cpu_s=10), 5, id="a busy machine costs nothing"),
        pytest.param("tests/sim/test_new.py", Duration(7200, cpu_s=7200), CI_BUDGET_S, id="CPU time"),
        pytest.param("tests/e2e/test_new.py", Duration(18_000), CI_BUDGET_S, id="real daemons"),
        pytest.param("tests/sim/test_new.py", None, 1, id="an unrecorded simulation"),
        pytest.param("tests/e2e/test_new.py", None, 12, id="unrecorded real daemons"),
    ],
)
def test_a_new_file_counts_towards_the_budget(file: str, duration: Duration | None, added_s: float) -> None:
    record = {"unit": {"tests/api/test_deleted.py": Duration(50)}, "rest": {file: duration} if duration else {}}
    assert estimate_ci_s(record, [file]) == SETUP_S + added_s


def test_the_estimate_has_the_workers_of_ci() -> None:
    assert f"full | rest) workers={WORKERS} ;;" in (ROOT / "scripts/test").read_text(), "update WORKERS"


def test_the_default_run_covers_each_package() -> None:
    assert default_run.PACKAGES.keys() == set(PACKAGES), "update PACKAGES in tests/support/default_run.py"
    for package, files in default_run.PACKAGES.items():
        assert {file.partition("/")[0] for file in files} == {package}, f"list only files of tests/{package} under it"


def test_the_default_run_covers_each_section_of_the_api_reference() -> None:
    """A section with operations counts as covered if its files name the first segment of one of their paths."""
    prefixes: dict[str, set[str]] = {}
    for each in headings():
        if each.group:
            section = each.heading
        elif each.operation or each.tests:
            paths = [each.operation.split()[1]] if each.operation else []
            prefixes.setdefault(section, set()).update(f"/{path.split('/')[1]}" for path in paths)
    assert default_run.API_SECTIONS.keys() == prefixes.keys(), "update API_SECTIONS in tests/support/default_run.py"
    for section, files in default_run.API_SECTIONS.items():
        text = "".join((ROOT / "tests" / file).read_text() for file in files)
        is_covered = not prefixes[section] or any(prefix in text for prefix in prefixes[section])
        assert is_covered, f"in tests/support/default_run.py, choose a file that tests the routes of {section}"
