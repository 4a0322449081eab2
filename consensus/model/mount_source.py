"""The sources whose data a volume holds: the paths that a stack's compose files mount.

A source is spelled as in a compose file, relative to the project's folder and normalised: ``.``, ``./data``,
``../shared``, an absolute path, or the key of a named volume. Its *home* is a volume and a path within it.
"""

import posixpath
import re
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Annotated

from msgspec import Meta, Struct

SourcePath = Annotated[str, Meta(min_length=1, max_length=4096)]
PathText = Annotated[str, Meta(max_length=4096)]
Identifier = Annotated[str, Meta(max_length=64)]
MAX_SAMPLES = 8
Samples = Annotated[tuple[Identifier, ...], Meta(max_length=MAX_SAMPLES)]


class Place(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A path on a machine, which can be recognised after it or a parent was moved.

    Attributes:
        path: the absolute path, without symbolic links.
        identity: the inode and birth time of the path or, if it is missing, of its nearest parent. Empty if the file
            system has no birth times, because inodes are reused.
        rest: the path relative to that parent.
    """

    path: SourcePath
    identity: Identifier = ""
    rest: PathText = ""

    @property
    def created_at_s(self) -> float | None:
        """The birth time of the path, by its machine's clock, or None if that is not known."""
        found = re.fullmatch(r"[0-9a-f]+-([0-9a-f]+)", self.identity)
        return None if found is None or self.rest else int(found[1], 16) / 1e9


class SourceOrigin(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """Where a source was on a machine, at the last deploy from there.

    Attributes:
        machine: identifies the machine; a node's is in `Node.machine`.
        project: the project's folder.
        names_stack: whether the project's folder has had the stack's name at any of these deploys.
        is_unprivileged: whether a user without node access has reported it, who might have named any path.
        repository: digests that identify the project's place in its git repository. Its clones share at least one.
    """

    machine: Identifier
    place: Place
    project: Place
    names_stack: bool = False
    is_unprivileged: bool = False
    repository: Samples = ()


class MountSource(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """The record that a source has its home in a volume.

    Attributes:
        sub_path: the home's path within the volume.
        is_written: whether any container could ever write to it.
        is_file: whether the last deploy found a file, and not a folder.
        is_former: whether the data has another source now. Older versions of the project still reach it by this one.
        is_chosen: whether a user has bound the source to this home since its last deploy.
        origins: one for each recent machine, the newest last.
        samples: digests of some of the files that the source had in the project, at the last deploy with any.
        former_homes: the volumes, each with the path in it, by which the stack has mounted this folder of a node before
            it was moved.
    """

    path: SourcePath
    sub_path: PathText = ""
    is_written: bool = False
    is_file: bool = False
    is_former: bool = False
    is_chosen: bool = False
    origins: tuple[SourceOrigin, ...] = ()
    samples: Samples = ()
    former_homes: tuple[PathText, ...] = ()

    def find_origin(self, machine: str) -> SourceOrigin | None:
        return next((each for each in self.origins if each.machine == machine), None)


class Separation(Struct, frozen=True):
    """A user's decision that a stack's source does not get the data of a volume."""

    stack: str
    source: str


def make_host_path_origin(machine: str, path: str, *, is_unprivileged: bool) -> SourceOrigin:
    """Return the origin of a host path that a user has bound to a volume. It belongs to no project's folder."""
    return SourceOrigin(
        machine=machine, place=Place(path=path), project=Place(path=path), is_unprivileged=is_unprivileged
    )


def is_path_source(source: str) -> bool:
    """Return whether a source is a path, and not the key of a named volume."""
    return source.startswith((".", "/"))


def spell_path_source(path: str) -> str:
    """Return the normal spelling of a relative or absolute path."""
    normal = posixpath.normpath(path)
    return normal if normal.split("/")[0] in ("", ".", "..") else f"./{normal}"


def find_relative_path(inner: str, outer: str) -> str | None:
    """Return `inner` relative to `outer`, which is "" if they are equal, or None if it is not inside.

    Both paths must be normalised, and relative to the same folder. "" is that folder itself.
    """
    if inner == outer:
        return ""
    prefix = f"{outer.rstrip('/')}/" if outer else ""
    rest = inner.removeprefix(prefix)
    return rest if inner.startswith(prefix) and rest.partition("/")[0] != ".." else None


def paths_overlap(one: str, other: str) -> bool:
    """Return whether two normalised paths are equal, or one is inside the other."""
    return find_relative_path(one, other) is not None or find_relative_path(other, one) is not None


def list_parents(path: str) -> Iterator[tuple[str, str]]:
    """Yield a normalised absolute path and then its parents, each with the rest of the path below it."""
    end = len(path)
    while end > 0:
        yield path[:end], path[end + 1 :]
        end = path.rfind("/", 0, end)
    if path != "/":
        yield "/", path[1:]


def join_sub_paths(outer: str, inner: str) -> str:
    """Join two paths, either of which may be ""."""
    return str(PurePosixPath(outer, inner)) if outer or inner else ""
