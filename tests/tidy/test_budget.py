"""The default run and CI stay within their budgets. The times are recorded ones, so a slow machine fails nothing."""

import re

import pytest

from scripts.gate.__main__ import list_steps
from tests.conformance.cases import headings
from tests.support import default_run
from tests.support.durations import STEPS, Duration, Record, estimate, read_record
from tests.support.rotation import (
    AFFECTED_BUDGET_S,
    BY_DATE,
    ROTATION_BUDGET_S,
    list_guarantee_files,
    plan_rotations,
    read_real_files,
)
from tests.support.tiers import IN_PROCESS, list_test_files
from tests.tidy.sources import PACKAGES, ROOT

DEFAULT_RUN_BUDGET_S = 60
BUDGETS_S = {
    "set-up": 1000,
    "in-process": 3300,
    "guarantees": 1600,
    "other real tests": ROTATION_BUDGET_S + AFFECTED_BUDGET_S,
}
"""CPU time, on the machine that development.md names. Never raise a budget."""
_ADVICE = "make tests cheaper, or mark repetitions `soak`: see Durations and scheduling in development.md"
RECORD = read_record(ROOT)


def estimate_gate_s(record: Record, files: list[str]) -> dict[str, float]:
    """Return the CPU time of each part of `.ci/run`, with the longest rotation and all that a change can add."""
    costs = {file: estimate(record, file, ["real"]).cpu_s for file in files}
    rotation_s = max(sum(costs[file] for file in rotation) for rotation in plan_rotations(costs))
    return {
        "set-up": sum(each.cpu_s for each in record[STEPS].values()),
        "in-process": sum(estimate(record, file, IN_PROCESS).cpu_s for file in files),
        "guarantees": sum(estimate(record, file, ["guarantee"]).cpu_s for file in files),
        "other real tests": rotation_s + AFFECTED_BUDGET_S,
    }


def list_exceeded(record: Record, files: list[str]) -> dict[str, float]:
    return {part: cpu_s for part, cpu_s in estimate_gate_s(record, files).items() if cpu_s > BUDGETS_S[part]}


def test_the_default_run_is_within_its_budget() -> None:
    total_s = sum(estimate(RECORD, file, ["unit"]).cpu_s for file in default_run.FILES)
    assert total_s <= DEFAULT_RUN_BUDGET_S, _ADVICE


def test_ci_is_within_its_budget() -> None:
    assert list_exceeded(RECORD, list_test_files(ROOT)) == {}, _ADVICE


@pytest.mark.parametrize(
    ("tier", "file", "duration", "exceeded"),
    [
        pytest.param("slow", "tests/sim/test_new.py", Duration(9000, 10), [], id="a busy machine costs nothing"),
        pytest.param("slow", "tests/sim/test_new.py", Duration(10, 9000), ["in-process"], id="a simulation"),
        pytest.param("guarantee", "tests/e2e/test_new.py", Duration(10, 9000), ["guarantees"], id="a guarantee"),
        pytest.param("real", "tests/e2e/test_new.py", Duration(10, 9000), ["other real tests"], id="a real test"),
        pytest.param(STEPS, "programs", Duration(10, 9000), ["set-up"], id="a step"),
    ],
)
def test_cpu_time_counts_towards_its_part(tier: str, file: str, duration: Duration, exceeded: list[str]) -> None:
    record = {STEPS: {}, "unit": {"tests/api/test_deleted.py": Duration(9000, 9000)}, tier: {file: duration}}
    assert list(list_exceeded(record, [file if tier != STEPS else "tests/api/test_new.py"])) == exceeded


def test_a_new_file_counts_with_a_default() -> None:
    parts = estimate_gate_s({STEPS: {}}, ["tests/sim/test_new.py", "tests/e2e/test_new.py"])
    assert parts == {"set-up": 0, "in-process": 2, "guarantees": 0, "other real tests": 20 + AFFECTED_BUDGET_S}


def test_the_record_has_the_steps_of_the_gate() -> None:
    steps = {step.name for step in list_steps(BY_DATE)}
    assert RECORD[STEPS].keys() == steps, "record the gate again: see Durations and scheduling in development.md"


def test_the_marked_guarantees_are_those_of_the_manual() -> None:
    page = (ROOT / "hivemind/docs/internals/development.md").read_text()
    table = page.partition("### Guarantees in CI")[2].partition("\n### ")[0]
    marked = list_guarantee_files(read_real_files(ROOT))
    assert sorted(re.findall(r"`(tests/\S+\.py)`", table)) == marked, "mark a test `guarantee`, or update the table"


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
