"""The host paths that a stack includes in its backups, and the patterns of the files that it excludes."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import permutations
from typing import Annotated

from msgspec import Meta

from consensus.model.mounts import normalize_path
from consensus.model.path_patterns import PathPatterns, PatternError

HostPathChoices = Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=1024)], ...], Meta(max_length=100)]
"""The host paths to back up, each as ``/PATH`` or ``NODE:/PATH``."""
FileFilter = Callable[[str], bool]
"""A predicate: is a path such as `a/b` excluded? It is never called for paths below an excluded directory."""
_SYSTEM_TREES = ("/dev", "/proc", "/run", "/sys", "/var/run")
_SYSTEM_DIRECTORIES = ("/", "/bin", "/boot", "/etc", "/lib", "/lib64", "/sbin", "/usr", "/usr/bin", "/usr/lib", "/var")


def split_node_and_path(text: str) -> tuple[str, str]:
    """Split ``[NODE:]/PATH`` into (node, normalized path). The node is "" if none is given."""
    node, _, path = ("", "", text) if text.startswith("/") else text.partition(":")
    return node, normalize_path(path) if path.startswith("/") else ""


def is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory.rstrip('/')}/")


def paths_overlap(one: str, other: str) -> bool:
    return is_within(one, other) or is_within(other, one)


def is_system_path(path: str) -> bool:
    """Return whether `path` is a system directory, where restoring a backup would break the node."""
    return path in _SYSTEM_DIRECTORIES or any(is_within(path, each) for each in _SYSTEM_TREES)


def list_host_path_problems(choices: Sequence[str]) -> Iterator[str]:
    paths = [split_node_and_path(each)[1] for each in choices]
    for text, path in zip(choices, paths, strict=True):
        if not path or ".." in path.split("/") or not text.isprintable() or text.startswith(":"):
            yield f"expected /PATH or NODE:/PATH, without `..`, got {text[:80]!r}"
        elif is_system_path(path):
            yield f"expected a path with an application's data, got the system's {path[:80]!r}"
    for inner, outer in permutations(filter(None, paths), 2):
        if is_within(inner, outer):
            yield f"expected each path once, but {outer[:80]!r} contains {inner[:80]!r}"


def list_exclusion_patterns(exclusions: Iterable[str], name: str) -> tuple[str, ...]:
    """Return the exclusion patterns for the volume or host path `name`, in their original order."""
    return tuple(each.removeprefix(f"{name}:") for each in exclusions if each.startswith(f"{name}:"))


def make_exclusion_filter(*lists: Sequence[str]) -> FileFilter | None:
    """Return a filter that matches the paths excluded by any of the pattern lists.

    Returns None if all lists are empty. Raises PatternError.
    """
    compiled = [PathPatterns(map(_to_dockerignore_pattern, patterns)) for patterns in lists if patterns]
    return (lambda path: any(each.match(path) for each in compiled)) if compiled else None


def _to_dockerignore_pattern(pattern: str) -> str:
    """Convert an exclusion pattern to ``.dockerignore`` syntax.

    As in restic, and unlike in ``.dockerignore``, only a leading slash anchors an exclusion pattern to the root.
    """
    path = pattern.removeprefix("!")
    if normalize_path(path) == "/" or path != path.strip() or ".." in path.split("/") or not path.isprintable():
        raise PatternError(f"expected a pattern such as *.log or /cache, got {pattern[:80]!r}")
    return "!" * pattern.startswith("!") + (
        normalize_path(path) if path.startswith("/") else f"**{normalize_path(path)}"
    )
