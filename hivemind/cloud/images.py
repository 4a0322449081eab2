"""Chooses the default image among those that a provider offers. Pure.

Providers retire images: DigitalOcean removes a Debian release when its standard support ends. So no release is named
here.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from api.interfaces.cloud_instance import CloudRefusal


def sort_releases(names: Iterable[str], pattern: str) -> list[str]:
    """Return the names that match `pattern`, the newest first.

    Args:
        pattern: matches the whole names of stable releases, and not those of daily builds or backports. Its groups are
            numbers, the release first.
    """
    matches = [match for name in names if (match := re.fullmatch(pattern, name))]
    return [match[0] for match in sorted(matches, key=lambda match: [*map(int, match.groups())], reverse=True)]


def choose_newest(names: Iterable[str], pattern: str, *, provider: str, instance_type: str) -> str:
    """Return the first name of `sort_releases`. Raises CloudRefusal if there is none."""
    releases = sort_releases(names, pattern)
    if not releases:
        raise make_no_debian_error(provider, instance_type)
    return releases[0]


def make_no_debian_error(provider: str, instance_type: str) -> CloudRefusal:
    return CloudRefusal(f"image: required, because {provider} has no Debian for {instance_type!r} in this region")
