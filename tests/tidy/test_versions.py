"""Each feature level has a version, and each version a section of the changelog."""

import re
import tomllib
from datetime import date

from consensus.log.feature_levels import LEVEL, OLDEST_LEVEL
from tests.support.released import LAST_LEVEL, RELEASES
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
    assert {item[:2] for item in items} == {"- "}, f"make this part of CHANGELOG.md a single list:\n{text}"
    return items


def test_the_second_number_of_the_version_is_the_feature_level() -> None:
    assert VERSION.split(".")[1] == str(LEVEL), "raise LEVEL and the version in pyproject.toml together"


def test_the_changelog_begins_with_this_version_and_has_every_level() -> None:
    versions = list(read_sections())
    assert versions[0] == VERSION, f"begin CHANGELOG.md with a section for {VERSION}"
    levels = {int(version.split(".")[1]) for version in versions}
    assert levels == set(range(FIRST_RELEASED_LEVEL, LEVEL + 1)), "keep a section for each version in CHANGELOG.md"


def test_the_upgrade_tests_know_each_release_of_the_changelog() -> None:
    rows = re.findall(r"^\| \[.*\) \| (\d+) \| (\w+) \|$", CHANGELOG.read_text(), re.MULTILINE)
    assert {int(level): commit for level, commit in rows} == RELEASES, "update tests/support/released.py"
    assert OLDEST_LEVEL <= LAST_LEVEL, "OLDEST_LEVEL must be the level of a release"


def test_versions_have_their_dates_with_the_newest_first() -> None:
    headings = [heading for heading, _ in split_at("##", CHANGELOG.read_text())]
    dates = [date.fromisoformat(re.sub(r"^\S+ \((.*)\)$", r"\1", heading)) for heading in headings]
    assert dates == sorted(dates, reverse=True), "put the newest version first in CHANGELOG.md"


def test_each_version_has_the_four_sections_in_order() -> None:
    for version, text in read_sections().items():
        assert text.startswith("\n### "), f"CHANGELOG.md, {version}: move the first text into one of {SECTIONS}"
        headings = [heading for heading, _ in split_at("###", text)]
        assert headings == SECTIONS, f"CHANGELOG.md, {version}: use the headings {SECTIONS}"


def test_each_version_begins_with_at_most_five_items() -> None:
    for version, text in read_sections().items():
        items = list_items(dict(split_at("###", text))["Before you upgrade"])
        assert len(items) <= 5, f"CHANGELOG.md, {version}: move the least urgent item to a later section"


def test_the_manual_installs_this_version() -> None:
    manual = "".join(page.read_text() for page in (ROOT / "hivemind" / "docs").rglob("*.md"))
    assert set(re.findall(r"\bhivemind[-_](\d+\.\d+\.\d+)", manual)) == {VERSION}, "update the version in the manual"
