"""Each feature level has a version, and each version a section of the changelog."""

from __future__ import annotations

import re
import tomllib

from consensus.log.feature_levels import LEVEL
from tests.tidy.sources import ROOT

VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
FIRST_RELEASED_LEVEL = 2


def read_sections() -> dict[str, str]:
    _, *parts = re.split(r"^## (.*)\n", (ROOT / "CHANGELOG.md").read_text(), flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def test_the_second_number_of_the_version_is_the_feature_level() -> None:
    assert VERSION.split(".")[1] == str(LEVEL)


def test_the_changelog_begins_with_this_version_and_has_every_level() -> None:
    versions = list(read_sections())
    assert versions[0] == VERSION
    assert {int(version.split(".")[1]) for version in versions} == set(range(FIRST_RELEASED_LEVEL, LEVEL + 1))


def test_each_version_begins_with_five_short_items() -> None:
    """The version in development may not have five changes yet."""
    for version, text in read_sections().items():
        first = text.strip().partition("\n\n")[0].splitlines()
        assert {line[:2] for line in first} == {"- "}, version
        assert len(first) == 5 or (version == VERSION and len(first) < 5), version


def test_changes_that_scripts_notice_stand_first() -> None:
    *later, _ = read_sections().values()
    assert {re.findall(r"^### (.*)", text, re.MULTILINE)[0] for text in later} == {"Changes that scripts notice"}


def test_the_manual_installs_this_version() -> None:
    manual = "".join(page.read_text() for page in (ROOT / "hivemind" / "docs").rglob("*.md"))
    assert set(re.findall(r"\bhivemind[-_](\d+\.\d+\.\d+)", manual)) == {VERSION}
