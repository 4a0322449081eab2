"""Tests run at the current feature level, as new clusters do. Only compatibility tests choose an older one.

A state is at level 1 if it has no cluster, or if its cluster was built without a level.
"""

import re
from collections.abc import Iterator
from functools import cache

import pytest

from consensus.log import feature_levels
from consensus.log.feature_levels import LEVEL
from tests.consensus.making import CLUSTER, Feed, facts, founded_machine
from tests.tidy.sources import ROOT

EMPTY_STATES = {
    # These test the log, snapshots or memory, which do not depend on the level.
    "tests/consensus/test_machine.py",
    "tests/consensus/test_tables.py",
    "tests/faults/log_node.py",
    "tests/hivemind/node/test_memory_tuning.py",
    "tests/runtime/network/dns/test_standby_state.py",
}
_CURRENT = "|".join(
    [str(LEVEL), *(name for name, value in vars(feature_levels).items() if value == LEVEL and name != "LEVEL")]
)
_FIXED_LEVELS = (
    # The current level by its number or by one of its features, which the next release would leave behind.
    re.compile(rf"evel(?:=|\()(?:{_CURRENT})[,)]"),
    re.compile(rf'"level", \[(?!.*\bLEVEL\b).*\b(?:{_CURRENT})\]'),
    # Defaults of builders and fixtures.
    re.compile(r"level: int = (?!LEVEL\b)[1-9A-Z]"),
    re.compile(r"def level\(\).*\n +return (?!LEVEL\b)"),
)
_GETS_CLUSTER = re.compile(r"FoundCluster\(|init_cluster\(|\.restore\(|\.apply\(")


@cache
def read_files() -> dict[str, str]:
    paths = (path for folder in ("tests", "scripts") for path in (ROOT / folder).rglob("*.py"))
    return {path.relative_to(ROOT).as_posix(): path.read_text() for path in paths if path.parent.name != "tidy"}


def find_fixed_levels(text: str) -> Iterator[str]:
    for pattern in _FIXED_LEVELS:
        yield from pattern.findall(text)


def has_implicit_level(text: str) -> bool:
    return bool(
        ("State(" in text and re.search(r"\bState\((?!\s*cluster=)", text))
        or ("StateMachine()" in text and not _GETS_CLUSTER.search(text))
        or ("join_secret_hash=" in text and re.search(r"\bCluster\(", text) and "feature_level=" not in text)
    )


def test_the_shared_builders_default_to_the_current_level() -> None:
    assert {each.feature_level for each in (CLUSTER, facts(), Feed().state, founded_machine().state)} == {LEVEL}


def test_no_test_stays_behind_when_the_level_rises() -> None:
    found = [(name, match) for name, text in read_files().items() for match in find_fixed_levels(text)]
    assert not found, f"use LEVEL of consensus/log/feature_levels.py instead: {found}"


def test_no_state_is_at_level_1_by_omission() -> None:
    found = {name for name, text in read_files().items() if has_implicit_level(text)}
    assert found == EMPTY_STATES, "use Feed(), founded_machine() or State(cluster=CLUSTER) of tests/consensus/making.py"


@pytest.mark.parametrize(
    "text",
    [
        f"world.found(feature_level={LEVEL})",
        f"RaiseFeatureLevel({LEVEL})",
        f'parametrize("level", [3, {LEVEL}])',
        "def found(feature_level: int = 1):",
        "def level():\n    return 4",
        "State(apps=apps)",
        "fsm = StateMachine()",
        'Cluster(join_secret_hash="")',
    ],
)
def test_each_mistake_is_found(text: str) -> None:
    assert any(find_fixed_levels(text)) or has_implicit_level(text)
