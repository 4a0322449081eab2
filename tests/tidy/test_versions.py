"""Each feature level has a version, and each version a section of the changelog."""

from __future__ import annotations

import re
import tomllib
from datetime import date

from consensus.log.feature_levels import LEVEL
from tests.tidy.sources import ROOT

VERSION = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
CHANGELOG = ROOT / "CHANGELOG.md"
FIRST_RELEASED_LEVEL = 2
SECTIONS = ["Before you upgrade", "Breaking changes", "Added", "Fixed"]


def split_at(marker: str, text: str) -> list[tuple[str, str]]:
    """Return each heading that begins with `marker`, with the text below it."""
    _, *parts = re.split(rf"^{marker} (.*)\n", text, flags=re.MULTILINE)
    return list(zip(parts[::2], parts[1::2], strict=True))


def read_sections() -> dict[str, str]:
    return {heading.split()[0]: text for heading, text in split_at("##", CHANGELOG.read_text())}


def list_items(text: str) -> list[str]:
    """Return the items of a text that is a single list."""
    items = re.split(r"\n(?!  )", text.strip())
    assert {item[:2] for item in items} == {"- "}, text
    return items


def test_the_second_number_of_the_version_is_the_feature_level() -> None:
    assert VERSION.split(".")[1] == str(LEVEL)


def test_the_changelog_begins_with_this_version_and_has_every_level() -> None:
    versions = list(read_sections())
    assert versions[0] == VERSION
    assert {int(version.split(".")[1]) for version in versions} == set(range(FIRST_RELEASED_LEVEL, LEVEL + 1))


def test_versions_have_their_dates_with_the_newest_first() -> None:
    headings = [heading for heading, _ in split_at("##", CHANGELOG.read_text())]
    dates = [date.fromisoformat(re.sub(r"^\S+ \((.*)\)$", r"\1", heading)) for heading in headings]
    assert dates == sorted(dates, reverse=True)


def test_each_version_has_the_four_sections_in_order() -> None:
    for version, text in read_sections().items():
        assert text.startswith("\n### "), version
        assert [heading for heading, _ in split_at("###", text)] == SECTIONS, version


def test_each_version_begins_with_at_most_five_items() -> None:
    for version, text in read_sections().items():
        assert len(list_items(dict(split_at("###", text))["Before you upgrade"])) <= 5, version


def test_additions_begin_with_five_highlights() -> None:
    """The version in development may not have five changes yet."""
    for version, text in read_sections().items():
        first = list_items(dict(split_at("###", text))["Added"].strip().partition("\n\n")[0])
        assert len(first) == 5 or (version == VERSION and len(first) < 5), version


def test_the_manual_installs_this_version() -> None:
    manual = "".join(page.read_text() for page in (ROOT / "hivemind" / "docs").rglob("*.md"))
    assert set(re.findall(r"\bhivemind[-_](\d+\.\d+\.\d+)", manual)) == {VERSION}
