"""Detects and repairs a database data directory that a secret reference has moved out of its volume.

Version 0.7.0 replaced every occurrence of a secret variable's value with a reference to the secret. With
``DB_USER=postgres``, a spec got ``PGDATA=/var/lib/$(HIVEMIND_SECRET_DB_USER)ql/data``, which points outside the volume
once the variable changes. This module does no I/O.
"""

import re
from collections.abc import Callable, Iterator
from itertools import pairwise

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.database_data_paths import is_within, list_command_words, list_writable_mounts
from consensus.model.mounts import DataMount
from consensus.model.secret_references import PREFIX, REFERENCE, expand_references
from consensus.model.side_container import SideContainer

ReadSecret = Callable[[DataMount], bytes]
"""A function that returns the secret value that a container receives from a mount."""
_OPTIONS = {"-D": True, "data_directory": True, "--data_directory": True, "--datadir": False, "--dir": False}
"""Maps each command-line option that sets a data directory to whether it belongs to PostgreSQL. The other options
belong to MySQL and Redis.
"""
_WORD = re.compile(r"[^\s='\"]+")


class MisplacedDirectory(Struct, frozen=True, kw_only=True):
    """A data directory that lies outside the container's volumes.

    Attributes:
        text: the path as written in the spec. The expanded path contains a secret value and must never appear in a
            message.
        original: the path inside a volume, before parts of it were replaced by secret references.
    """

    text: str
    original: str
    is_postgres: bool


def has_secret_in_data_directory(spec: AppSpec) -> bool:
    """Return whether the data directory of the app or of a sidecar contains a secret reference."""
    return any(_list_secret_data_paths(spec)) or any(any(_list_secret_data_paths(side)) for side in spec.sidecars)


def find_misplaced_directory(container: AppSpec | SideContainer, read: ReadSecret) -> MisplacedDirectory | None:
    """Return the data directory that the current secret values place outside the volumes, or None.

    A directory is reported only if other secret values would place it inside a volume.
    """
    mounts = [path for path, _ in list_writable_mounts(container)]
    for text, is_postgres in _list_secret_data_paths(container):
        names = REFERENCE.findall(text)
        used = (each for each in container.secrets if each.env in names)
        path = expand_references(text, {each.env or "": read(each).decode(errors="replace") for each in used})
        if not any(is_within(path, mount) for mount in mounts) and (original := _infer_original_path(text, mounts)):
            return MisplacedDirectory(text=text, original=original, is_postgres=is_postgres)
    return None


def restore_original_path[C: (AppSpec, SideContainer)](container: C, found: MisplacedDirectory) -> C:
    """Return the container spec with the misplaced path replaced by the original path."""

    def repair(words: list[str] | None) -> list[str] | None:
        return words and [word.replace(found.text, found.original) for word in words]

    env = {name: found.original if text == found.text else text for name, text in container.env.items()}
    commands = {name: repair(getattr(container, name)) for name in ("entrypoint", "command", "args")}
    return replace(container, env=env, **commands)


def _list_secret_data_paths(container: AppSpec | SideContainer) -> Iterator[tuple[str, bool]]:
    """Yield (path, is_postgres) for each data directory that contains a secret reference."""
    if PREFIX in (text := container.env.get("PGDATA", "")):
        yield text, True
    if PREFIX in (line := " ".join(list_command_words(container))):
        for option, value in pairwise(_WORD.findall(line)):
            if option in _OPTIONS and PREFIX in value:
                yield value, _OPTIONS[option]


def _infer_original_path(text: str, mounts: list[str]) -> str:
    """Expand the references in the path `text` so that it lies inside a mount. Return "" if impossible.

    A path that begins with a reference would fit any mount, so the original location cannot be inferred from it.
    """
    parts = text.split("/")
    for count in range(len(parts), 1, -1) if text.startswith("/") else ():
        for mount in mounts:
            if (values := _infer_reference_values(parts[:count], mount.split("/"))) is not None:
                return expand_references(text, values)
    return ""


def _infer_reference_values(parts: list[str], names: list[str]) -> dict[str, str] | None:
    """Return the reference values that make the path components `parts` equal `names`, or None."""
    if len(parts) != len(names):
        return None
    values = {}
    for part, name in zip(parts, names, strict=True):
        if (reference := REFERENCE.search(part)) is not None:
            values[reference[1]] = name.removeprefix(part[: reference.start()]).removesuffix(part[reference.end() :])
    return values if [expand_references(part, values) for part in parts] == names else None
