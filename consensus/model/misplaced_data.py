"""Recognises a database server whose data directory a secret reference has moved out of its volumes. Pure.

Version 0.7.0 replaced the value of a secret variable wherever its text occurred. With ``DB_USER=postgres``, a spec got
``PGDATA=/var/lib/$(HIVEMIND_SECRET_DB_USER)ql/data``, which leaves the volume when the variable changes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.data_paths import is_within, list_mounts, list_words
from consensus.model.mounts import DataMount
from consensus.model.secret_references import PREFIX, REFERENCE, expand
from consensus.model.side_container import SideContainer

C = TypeVar("C", AppSpec, SideContainer)
ReadSecret = Callable[[DataMount], bytes]
"""Returns the value that a container gets from the mount."""
_OPTIONS = {"-D": True, "data_directory": True, "--data_directory": True, "--datadir": False, "--dir": False}
"""The options that name a data directory, and whether they are PostgreSQL's. The others are MySQL's and Redis's."""
_WORD = re.compile(r"[^\s='\"]+")


class MisplacedDirectory(Struct, frozen=True, kw_only=True):
    """A data directory outside of the container's volumes.

    Attributes:
        text: the path as the spec has it. Its expansion contains a secret value, so no message may show that.
        original: the path in a volume that the references have replaced.
    """

    text: str
    original: str
    is_postgres: bool


def has_referring_directory(spec: AppSpec) -> bool:
    """Return whether a data directory of the replica depends on a secret."""
    return any(_list_directories(spec)) or any(any(_list_directories(side)) for side in spec.sidecars)


def find_misplaced(container: AppSpec | SideContainer, read: ReadSecret) -> MisplacedDirectory | None:
    """Return the data directory that other secret values would put in a volume, and the present ones do not."""
    mounts = [path for path, _ in list_mounts(container)]
    for text, is_postgres in _list_directories(container):
        names = REFERENCE.findall(text)
        used = (each for each in container.secrets if each.env in names)
        path = expand(text, {each.env or "": read(each).decode(errors="replace") for each in used})
        if not any(is_within(path, mount) for mount in mounts) and (original := _recover(text, mounts)):
            return MisplacedDirectory(text=text, original=original, is_postgres=is_postgres)
    return None


def move_back(container: C, found: MisplacedDirectory) -> C:
    """Return the container with the original path in place of the misplaced one."""

    def repair(words: list[str] | None) -> list[str] | None:
        return words and [word.replace(found.text, found.original) for word in words]

    env = {name: found.original if text == found.text else text for name, text in container.env.items()}
    commands = {name: repair(getattr(container, name)) for name in ("entrypoint", "command", "args")}
    return replace(container, env=env, **commands)


def _list_directories(container: AppSpec | SideContainer) -> Iterator[tuple[str, bool]]:
    """Yield the data directories that contain a reference, and whether they are PostgreSQL's."""
    if PREFIX in (text := container.env.get("PGDATA", "")):
        yield text, True
    if PREFIX in (line := " ".join(list_words(container))):
        for option, value in pairwise(_WORD.findall(line)):
            if option in _OPTIONS and PREFIX in value:
                yield value, _OPTIONS[option]


def _recover(text: str, mounts: list[str]) -> str:
    """Return `text` with the values that put it in one of the mounts; "" if there are none.

    A path that begins with a reference fits any mount, and so says nothing about where the data belongs.
    """
    parts = text.split("/")
    for count in range(len(parts), 1, -1) if text.startswith("/") else ():
        for mount in mounts:
            if (values := _match(parts[:count], mount.split("/"))) is not None:
                return expand(text, values)
    return ""


def _match(parts: list[str], names: list[str]) -> dict[str, str] | None:
    """Return the values of references with which the components of a path become `names`."""
    if len(parts) != len(names):
        return None
    values = {}
    for part, name in zip(parts, names, strict=True):
        if (reference := REFERENCE.search(part)) is not None:
            values[reference[1]] = name.removeprefix(part[: reference.start()]).removesuffix(part[reference.end() :])
    return values if [expand(part, values) for part in parts] == names else None
