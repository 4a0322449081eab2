"""The release series of the runtimes that generated Dockerfiles use, and the choice among them."""

import re
from collections.abc import Iterator, Mapping
from datetime import UTC, date, datetime

from msgspec import Struct

from consensus import clock

_NEWER_SERIES = 10
"""How many series beyond the table are tried if a project needs one."""
_IN_SUMMARY = re.compile(r"\b(Node|Python|PHP|Hugo) ([0-9]+(?:\.[0-9]+){0,2})\b")


class Series(Struct, frozen=True):
    """A release series, whose `version` is a tag of its image.

    Attributes:
        end_of_life: the last day of upstream's security support. Hugo has no such date.
        lts_name: the code name of a Node series with long-term support.
        distribution: the image of a distribution that packages this PHP series.
    """

    version: str
    end_of_life: date = date.max
    lts_name: str = ""
    distribution: str = ""


RUNTIMES: Mapping[str, tuple[Series, ...]] = {
    "Node": (
        Series("24", date(2028, 4, 30), lts_name="krypton"),
        Series("26", date(2029, 4, 30), lts_name="lithium"),
        Series("22", date(2027, 4, 30), lts_name="jod"),
        Series("20", date(2026, 4, 30), lts_name="iron"),
        Series("18", date(2025, 4, 30), lts_name="hydrogen"),
        Series("16", date(2023, 9, 11), lts_name="gallium"),
        Series("25", date(2026, 6, 1)),
        Series("23", date(2025, 6, 1)),
        Series("21", date(2024, 6, 1)),
        Series("19", date(2023, 6, 1)),
        Series("17", date(2022, 6, 1)),
        Series("14", date(2023, 4, 30), lts_name="fermium"),
    ),
    "Python": (
        Series("3.13", date(2029, 10, 31)),
        Series("3.14", date(2030, 10, 31)),
        Series("3.12", date(2028, 10, 31)),
        Series("3.11", date(2027, 10, 31)),
        Series("3.15", date(2031, 10, 31)),
        Series("3.10", date(2026, 10, 31)),
        Series("3.9", date(2025, 10, 31)),
        Series("3.8", date(2024, 10, 7)),
    ),
    "PHP": (
        Series("8.4", date(2028, 12, 31), distribution="debian:trixie-slim"),
        Series("8.5", date(2029, 12, 31), distribution="ubuntu:26.04"),
        Series("8.3", date(2027, 12, 31), distribution="ubuntu:24.04"),
        Series("8.2", date(2026, 12, 31), distribution="debian:bookworm-slim"),
        Series("8.1", date(2025, 12, 31), distribution="ubuntu:22.04"),
        Series("7.4", date(2022, 11, 28), distribution="debian/eol:bullseye-slim"),
    ),
    "Hugo": (Series("0.161.0"),),
}
"""Each runtime's series in order of preference. The first is the default."""
NEWEST_DISTRIBUTION = "ubuntu:rolling"
"""The image that is tried for a PHP series that is newer than the table."""


def parse_version(text: str) -> tuple[int, ...]:
    return tuple(map(int, text.split(".")))


def get_default_version(runtime: str) -> str:
    return RUNTIMES[runtime][0].version


def find_newest_version(runtime: str, *, is_lts: bool = False) -> str:
    return max((each.version for each in RUNTIMES[runtime] if each.lts_name or not is_lts), key=parse_version)


def list_candidates(runtime: str, deployed: Mapping[str, str]) -> Iterator[str]:
    """Yield the versions to try for a range: the stack's `deployed` series, those of the table, and newer ones."""
    if runtime in deployed:
        yield to_series(runtime, deployed[runtime])
    yield from (each.version for each in RUNTIMES[runtime])
    *major, last = parse_version(find_newest_version(runtime))
    yield from (".".join(map(str, (*major, last + step))) for step in range(1, _NEWER_SERIES + 1))


def to_series(runtime: str, version: str) -> str:
    return ".".join(version.split(".")[: len(parse_version(get_default_version(runtime)))])


def find_series(runtime: str, version: str) -> Series | None:
    return next((each for each in RUNTIMES[runtime] if each.version == to_series(runtime, version)), None)


def read_versions(summary: str) -> dict[str, str]:
    """Return the runtimes that a recipe's summary names. The first line of a generated compose file records it."""
    return dict(_IN_SUMMARY.findall(summary))


def get_today() -> date:
    return datetime.fromtimestamp(clock.now_s(), UTC).date()


def warn_of_end_of_life(summary: str) -> Iterator[str]:
    """Yield a warning for each runtime in a recipe's summary that gets no more security fixes."""
    places = {"Node": ".nvmrc", "Python": ".python-version", "PHP": "composer.json, as `require.php`"}
    for runtime, version in read_versions(summary).items():
        series, default = find_series(runtime, version), get_default_version(runtime)
        is_old = parse_version(version) < parse_version(default) if series is None else series.end_of_life < get_today()
        if is_old and runtime in places:
            since = "" if series is None else f" since {series.end_of_life}"
            yield (
                f"{runtime} {version} is past its end of life{since}, so it may have unfixed vulnerabilities; write a"
                f" newer version, such as {default}, into {places[runtime]}"
            )
