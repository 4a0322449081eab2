"""The default run and CI stay within their budgets. The times are recorded ones, so a slow machine fails nothing."""

from __future__ import annotations

from tests.conformance.cases import headings
from tests.support import default_run
from tests.support.durations import read_record
from tests.support.tiers import list_test_files
from tests.tidy.sources import PACKAGES, ROOT

DEFAULT_RUN_BUDGET_S = 60
CI_BUDGET_S = 16_811
"""Summed over all workers. Never raise a budget: make tests cheaper, or move repetitions to the soaks."""
RECORD = read_record(ROOT)


def test_the_default_run_is_within_its_budget() -> None:
    assert sum(RECORD["unit"][file] for file in default_run.FILES) <= DEFAULT_RUN_BUDGET_S


def test_ci_is_within_its_budget() -> None:
    assert sum(seconds for files in RECORD.values() for seconds in files.values()) <= CI_BUDGET_S


def test_every_test_file_has_a_record() -> None:
    files, recorded = set(list_test_files(ROOT)), {file for files in RECORD.values() for file in files}
    advice = "run ./scripts/test --record-durations FILE, and the same with --rest"
    assert sorted(files - recorded) == [], advice
    assert sorted(recorded - files) == [], f"these files no longer exist: {advice}"


def test_the_default_run_covers_each_package() -> None:
    assert default_run.PACKAGES.keys() == set(PACKAGES)
    for package, files in default_run.PACKAGES.items():
        assert {file.partition("/")[0] for file in files} == {package}


def test_the_default_run_covers_each_section_of_the_api_reference() -> None:
    """A section with operations counts as covered if its files name the first segment of one of their paths."""
    prefixes: dict[str, set[str]] = {}
    for each in headings():
        if each.group:
            section = each.heading
        elif each.operation or each.tests:
            paths = [each.operation.split()[1]] if each.operation else []
            prefixes.setdefault(section, set()).update(f"/{path.split('/')[1]}" for path in paths)
    assert default_run.API_SECTIONS.keys() == prefixes.keys()
    for section, files in default_run.API_SECTIONS.items():
        text = "".join((ROOT / "tests" / file).read_text() for file in files)
        assert not prefixes[section] or any(prefix in text for prefix in prefixes[section]), section
