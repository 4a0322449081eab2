"""Choose the default OS image for cloud machines: the newest Debian that the provider offers. Does no I/O.

No release is hard-coded, because providers retire images. DigitalOcean, for example, removes a Debian release when its
standard support ends.
"""

import re
from collections.abc import Iterable

from api.interfaces.cloud_types import CloudRefusal


def list_release_images_newest_first(names: Iterable[str], pattern: str) -> list[str]:
    """Return the image names that match `pattern`, newest first.

    Args:
        pattern: a regex that fully matches the names of stable releases, but not daily builds or backports. Its groups
            capture version numbers, starting with the release.
    """
    matches = [match for name in names if (match := re.fullmatch(pattern, name))]
    return [match[0] for match in sorted(matches, key=lambda match: [*map(int, match.groups())], reverse=True)]


def choose_newest_image(names: Iterable[str], pattern: str, *, provider: str, instance_type: str) -> str:
    """Return the newest image name that matches `pattern`. Raises CloudRefusal if there is none."""
    releases = list_release_images_newest_first(names, pattern)
    if not releases:
        raise make_no_debian_error(provider, instance_type)
    return releases[0]


def make_no_debian_error(provider: str, instance_type: str) -> CloudRefusal:
    return CloudRefusal(f"image: required, because {provider} has no Debian for {instance_type!r} in this region")
