"""Selects the real tests of a CI run, which has no time for all of them.

Each run has the guarantees, one rotation, and as many files affected by recent changes as its budget allows. The
rotations divide all real files among them, whatever has changed, so that each file gets its turn. The date of the last
commit selects one, so submitting again does not avoid a failure.

As a program, this prints the selection: python -m tests.support.rotation [K]
"""

import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.support.changes import list_affected, list_changes, read_commit_time
from tests.support.durations import estimate, read_record
from tests.support.tiers import Tiers, get_file, is_real, list_test_files

ROTATION_BUDGET_S = 300
AFFECTED_BUDGET_S = 200
"""Both are recorded CPU time."""
BY_DATE = "date"
_KEY = "selection"
_GUARANTEE = re.compile(r"^ *@pytest\.mark\.guarantee$", re.MULTILINE)
_REQUIREMENT = re.compile(r"\bmark\.(?!parametrize|slow|soak|timeout|trio|usefixtures|filterwarnings|skipif|xfail)")
"""Any other marker may make a test real. Collecting a file in vain costs little."""


class Selection(msgspec.Struct, frozen=True):
    """The test files of one run.

    Attributes:
        number: of the rotation, from 1 to `count`.
        affected: the files outside the rotation that run because of a change.
        postponed: the affected files that exceed the budget.
        left_out: all files whose real tests do not run, apart from their guarantees.
    """

    number: int
    count: int
    guarantees: list[str]
    rotation: list[str]
    affected: list[str]
    postponed: list[str]
    left_out: list[str]


def plan_rotations(costs: Mapping[str, float]) -> list[list[str]]:
    """Divide the files into rotations within the budget. Neighbours stay together, since they share clusters."""
    rotations: list[list[str]] = [[]]
    total_s = 0.0
    for file in sorted(costs):
        if total_s > 0 and total_s + costs[file] > ROTATION_BUDGET_S:
            rotations.append([])
            total_s = 0.0
        rotations[-1].append(file)
        total_s += costs[file]
    return rotations


def choose_affected(affected: Iterable[str], costs: Mapping[str, float]) -> list[str]:
    """Return the files that fit into the budget, preferring the earlier ones."""
    chosen, left_s = [], float(AFFECTED_BUDGET_S)
    for file in affected:
        if costs[file] <= left_s:
            chosen.append(file)
            left_s -= costs[file]
    return chosen


def list_guarantee_files(texts: Mapping[str, str]) -> list[str]:
    return [file for file, text in texts.items() if _GUARANTEE.search(text)]


def read_real_files(root: Path) -> dict[str, str]:
    """Return the source of each test file that may have real tests. Only collecting all files would tell exactly."""
    recorded, texts = read_record(root).get("real", {}), {}
    for file in list_test_files(root):
        text = (root / file).read_text()
        if is_real(file) or file in recorded or _REQUIREMENT.search(text):
            texts[file] = text
    return texts


def select(root: Path, choice: str) -> Selection:
    """Return the selection for a rotation's number, or `BY_DATE`. Raises pytest.UsageError."""
    record, texts = read_record(root), read_real_files(root)
    costs = {file: estimate(record, file, ["real"]).cpu_s for file in texts}
    rotations = plan_rotations(costs)
    if choice == BY_DATE:
        number = read_commit_time(root).toordinal() % len(rotations) + 1
    elif choice.isdecimal() and 1 <= int(choice) <= len(rotations):
        number = int(choice)
    else:
        raise pytest.UsageError(f"--rotation: expected a number from 1 to {len(rotations)} or `date`, got {choice!r}")
    rotation = rotations[number - 1]
    candidates = [file for file in list_affected(list_changes(root), texts) if file not in rotation]
    affected = choose_affected(candidates, costs)
    left_out = [file for file in texts if costs[file] > 0 and file not in rotation and file not in affected]
    postponed = [file for file in candidates if file not in affected]
    return Selection(number, len(rotations), list_guarantee_files(texts), rotation, affected, postponed, left_out)


def describe(selection: Selection) -> Iterator[str]:
    """Yield the lines that name what a run leaves out, and how to run it."""
    yield (
        f"Real tests: the guarantees, rotation {selection.number} of {selection.count}, and what recent changes"
        f" affect. To repeat them: ./scripts/test --real --rotation {selection.number}"
    )
    if selection.postponed:
        yield "Left out although affected, for lack of time. To run one: ./scripts/test --real PATH"
        yield from _format_files(selection.postponed)
    yield "Left out until their rotation. To run them and the long tests: .ci/full"
    yield from _format_files(file for file in selection.left_out if file not in selection.postponed)


class Rotation:
    """A pytest plugin for ``--rotation``, which collects only the selected files."""

    def __init__(self, config: pytest.Config, choice: str, tiers: Tiers) -> None:
        if config.getoption("--tier") != "real":
            raise pytest.UsageError("--rotation requires the real tests: ./scripts/test --real --rotation K")
        # All workers must collect the same tests, even if a file changes while they start.
        if worker := getattr(config, "workerinput", None):
            self._selection = msgspec.json.decode(worker[_KEY], type=Selection)
        else:
            self._selection = select(config.rootpath, choice)
        self._tiers = tiers
        self._whole = {*self._selection.rotation, *self._selection.affected}
        others = set(list_test_files(config.rootpath)).difference(self._whole, self._selection.guarantees)
        self._others = {config.rootpath / file for file in others}

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: Any) -> None:
        node.workerinput[_KEY] = msgspec.json.encode(self._selection)

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return collection_path in self._others or None

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        kept, others = [], []
        for item in items:
            if get_file(item.nodeid) in self._whole or self._tiers.find_tier(item) == "guarantee":
                kept.append(item)
            else:
                others.append(item)
        config.hook.pytest_deselected(items=others)
        items[:] = kept


def _format_files(files: Iterable[str]) -> Iterator[str]:
    folders: dict[str, list[str]] = {}
    for file in sorted(files):
        path = Path(file)
        folders.setdefault(path.parent.as_posix(), []).append(path.stem.removeprefix("test_"))
    for folder, names in folders.items():
        yield from textwrap.wrap(f"{folder}: {' '.join(names)}", 120, initial_indent="  ", subsequent_indent="    ")


if __name__ == "__main__":
    try:
        print(*describe(select(Path(__file__).parents[2], sys.argv[1] if sys.argv[1:] else BY_DATE)), sep="\n")
    except pytest.UsageError as error:
        sys.exit(str(error))
