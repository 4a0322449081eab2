"""The host paths that a stack includes in its backups, and the patterns of the files that it excludes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import permutations
from typing import Annotated

from msgspec import Meta

from consensus.model.mounts import normal
from consensus.model.path_patterns import PathPatterns, PatternError

HostPathChoices = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=1024)], ...], Meta(max_length=100)]
"""Each is ``/PATH`` or ``NODE:/PATH``."""
FileFilter = Callable[[str], bool]
"""Whether a path such as `a/b` is excluded. What is below an excluded directory is never asked for."""
_SYSTEM_TREES = ("/dev", "/proc", "/run", "/sys", "/var/run")
_SYSTEM_DIRECTORIES = ("/", "/bin", "/boot", "/etc", "/lib", "/lib64", "/sbin", "/usr", "/usr/bin", "/usr/lib", "/var")


def split_choice(text: str) -> tuple[str, str]:
    """Return the node, or "", and the path."""
    node, _, path = ("", "", text) if text.startswith("/") else text.partition(":")
    return node, normal(path) if path.startswith("/") else ""


def is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")


def overlaps(one: str, other: str) -> bool:
    return is_within(one, other) or is_within(other, one)


def is_system_path(path: str) -> bool:
    """Return whether replacing the contents would break the node."""
    return path in _SYSTEM_DIRECTORIES or any(is_within(path, each) for each in _SYSTEM_TREES)


def list_choice_problems(choices: Sequence[str]) -> Iterator[str]:
    paths = [split_choice(each)[1] for each in choices]
    for text, path in zip(choices, paths, strict=True):
        if not path or ".." in path.split("/") or not text.isprintable() or text.startswith(":"):
            yield f"expected /PATH or NODE:/PATH, without `..`, got {text[:80]!r}"
        elif is_system_path(path):
            yield f"expected a path with an application's data, got the system's {path[:80]!r}"
    for inner, outer in permutations(filter(None, paths), 2):
        if is_within(inner, outer):
            yield f"expected each path once, but {outer[:80]!r} contains {inner[:80]!r}"


def list_patterns(exclusions: Iterable[str], name: str) -> tuple[str, ...]:
    """Return the patterns of a volume or a host path, in their order."""
    return tuple(each.removeprefix(f"{name}:") for each in exclusions if each.startswith(f"{name}:"))


def make_filter(*lists: Sequence[str]) -> FileFilter | None:
    """Return what any of the lists excludes; None if they are empty. Raises PatternError."""
    compiled = [PathPatterns(map(_translate, patterns)) for patterns in lists if patterns]
    return (lambda path: any(each.match(path) for each in compiled)) if compiled else None


def _translate(pattern: str) -> str:
    """As in restic, and unlike in ``.dockerignore``, only a leading slash ties a pattern to the root."""
    path = pattern.removeprefix("!")
    if normal(path) == "/" or path != path.strip() or ".." in path.split("/") or not path.isprintable():
        raise PatternError(f"expected a pattern such as *.log or /cache, got {pattern[:80]!r}")
    return "!" * pattern.startswith("!") + (normal(path) if path.startswith("/") else f"**{normal(path)}")
