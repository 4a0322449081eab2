"""Normalizes CPU architecture names, and decides which machines can run which images."""

from collections.abc import Iterable

_NAMES = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "aarch64": "arm64",
    "armv8": "arm64",
    "armv6l": "arm",
    "armv7l": "arm",
    "armhf": "arm",
    "i386": "386",
    "i486": "386",
    "i586": "386",
    "i686": "386",
    "x86": "386",
    "ppc64el": "ppc64le",
}
_ALSO_RUNS = {"amd64": ("386",), "arm64": ("arm",)}


def normalize_architecture(name: str) -> str:
    """Return the name that images use (GOARCH), such as ``amd64`` for ``x86_64``. Unknown names are kept."""
    given = name.strip().lower().partition("/")[0]
    return _NAMES.get(given, given)


def parse_architecture(platform: str) -> str:
    """Return the architecture of a platform such as ``linux/arm64/v8`` or ``arm64``; "" if it names none."""
    return normalize_architecture(platform.lower().removeprefix("linux").removeprefix("/"))


def can_run_architecture(machine: str, emulated: Iterable[str], image: str) -> bool:
    """Return whether a machine can run an image's architecture, natively or as one of the `emulated` ones.

    Return True if the machine's or the image's architecture is unknown ("").
    """
    own, wanted = normalize_architecture(machine), normalize_architecture(image)
    if not own or not wanted or own == wanted or wanted in _ALSO_RUNS.get(own, ()):
        return True
    return wanted in map(normalize_architecture, emulated)
