"""Decides which mounted paths of the project's folder are in volumes, and in which. The others become configs.

A path is in a volume if containers keep data in it, if it is too large for configs, or if it has the same files as
such data: of nested paths, the outermost has the volume, and the inner ones are parts of it. A volume that the stack
has already keeps its path. Files that no container writes get a volume that every node can mount.

In an adoption, every writable file is in a volume, and a path that other containers use has a volume of its own.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.formats.compose.loader.loading import Project
from consensus.model.expansion import Allowance
from consensus.model.namespace import name_from
from consensus.model.versions import MAX_BYTES
from runtime.folders import read_entries, walk_folder

_MOST_FILES = 200
_MOST_ENTRIES = 1000
"""With directories."""
VALUES_PER_FILE = 20
"""What it costs to look at a file."""
_DATABASES = (".db", ".sqlite", ".sqlite3")


class Place(Struct, frozen=True):
    """Where a mounted path is.

    Attributes:
        root: the local directory that the top of the volume stands for.
        sub_path: the mounted path below it; "" for the whole volume.
        on_all_nodes: whether the volume should be of type `folder`.
    """

    volume: str
    root: Path
    sub_path: str = ""
    on_all_nodes: bool = False


def list_local_mounts(project: Project, folder: Path) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the bind mounts of paths that belong to the project, each with the name of its service."""
    for name, service in project.document["services"].items():
        yield from ((name, mount) for mount in service.get("volumes", ()) if is_local(project, folder, mount))


def is_local(project: Project, folder: Path, mount: Mapping[str, Any]) -> bool:
    """Return whether `mount` is of a path below `folder`, or of one that the files name relative to it."""
    source = Path(mount.get("source") or "/")
    return mount["type"] == "bind" and (source.is_relative_to(folder) or source in project.beside)


class MountLayout:
    """The places of a project's mounted paths. Methods raise OSError and TooLarge.

    Args:
        volumes: the names of the stack's volumes → whether they began as copies of the project's files.
        copies: whether the caller copies files to volumes. If not, the files that it has stay configs.
    """

    def __init__(
        self, project: Project, folder: Path, volumes: Mapping[str, bool], allowance: Allowance, *, copies: bool
    ) -> None:
        self._folder = folder
        self._volumes = volumes
        self._allowance = allowance
        self._copies = copies
        self._adopts, self._shared = project.adoption is not None, project.shared_paths
        self._declared = {kind: set(map(str.lower, project.document.get(kind, {}))) for kind in ("configs", "volumes")}
        self._places: dict[Path, Place | None] = {}
        self._listings: dict[Path, list[Path] | None] = {}
        mounts = [mount for _, mount in list_local_mounts(project, folder)]
        self.sources = {Path(mount["source"]) for mount in mounts}
        self._inner: dict[Path, list[Path]] = {}
        for path in sorted(self.sources):
            allowance.spend(values=len(path.parts), size=len(path.parts) * len(str(path)) // 10)
            for outer in self.sources.intersection(path.parents):
                self._inner.setdefault(outer, []).append(path)
        self.written = {Path(mount["source"]) for mount in mounts if not mount.get("read_only")}
        self._data = {path for path in self.written if not path.is_file() or _looks_like_data(path)}
        self._around_data = {each for path in self._data if self._find_own(path) is None for each in path.parents}

    def make_name(self, kind: str, path: Path, suffix: str = "") -> str:
        """Name ``./proxy/nginx.conf`` ``proxy.nginx.conf``, with a hash if the project declares that name."""
        parts = Path(os.path.relpath(path, self._folder)).parts
        text = (".".join(part for part in parts if part != "..") or "folder") + suffix
        return name_from(f"./{text}") if name_from(text) in self._declared[kind] else name_from(text)

    def find_place(self, path: Path) -> Place | None:
        """Return the place of a mounted path; None if it becomes configs."""
        if path not in self._places:
            own = self._place_file(path) if path.is_file() else self._place_folder(path)
            found = self._find_own(path) or (own if path in self._shared else self._choose_place(path))
            self._places[path] = found or (own if self._adopts and path in self.written else None)
        return self._places[path]

    def list_inner(self, outer: Path) -> list[Path]:
        """Return the mounted paths below `outer`."""
        inner = self._inner.get(outer, [])
        self._allowance.spend(values=len(inner))
        return inner

    def _place_folder(self, path: Path) -> Place:
        return Place(self.make_name("volumes", path), path)

    def _place_file(self, path: Path) -> Place:
        return Place(self.make_name("volumes", path, ".file"), path.parent, path.name)

    def _place_on_all_nodes(self, path: Path) -> Place:
        """The name is not that of a local volume, which the path needs as soon as a service writes to it."""
        as_file = Place(self.make_name("volumes", path, ".file.ro"), path.parent, path.name, on_all_nodes=True)
        # A node that reads a stack's file does not have the path.
        if path.is_file() or (not path.exists() and as_file.volume in self._volumes):
            return as_file
        return Place(self.make_name("volumes", path, ".ro"), path, on_all_nodes=True)

    def _find_own(self, path: Path) -> Place | None:
        """Return the stack's volume for exactly this path. For a path that nothing writes, a name is not enough."""
        places = [self._place_folder(path)] * (not path.is_file()) + [self._place_file(path)] * (not path.is_dir())
        for place in places:
            if place.volume in self._volumes and (self._volumes[place.volume] or path in self.written):
                return place
        return None

    def _choose_place(self, path: Path) -> Place | None:
        fits = path.stat().st_size <= MAX_BYTES if path.is_file() else self.list_contents(path) is not None
        is_data = path in self._data or path in self._around_data
        is_near_data = is_data or not self._data.isdisjoint(path.parents)
        if not is_near_data and path not in self.written:
            place = self._place_on_all_nodes(path)
            if place.volume in self._volumes or (self._copies and not fits and _has_files(path)):
                return place
        if not self._copies and (fits or path.is_file()):
            return None
        if is_near_data:
            for outer in path.parents:
                if (around := self._find_outer(path, outer)) is not None:
                    return replace(around, sub_path=path.relative_to(around.root).as_posix())
        if fits and not is_data:
            return None
        return self._place_file(path) if path.is_file() else self._place_folder(path)

    def _find_outer(self, path: Path, outer: Path) -> Place | None:
        if outer in self.sources:
            place = self.find_place(outer)
        elif path in self._data and outer.is_relative_to(self._folder):
            # The data stays where it is if the service that mounted `outer` is gone, or in another profile.
            place = self._place_folder(outer) if self.make_name("volumes", outer) in self._volumes else None
        else:
            return None
        # Through a symbolic link, the path leads to other files than those of `outer`.
        return place if place is not None and path.resolve() == outer.resolve() / path.relative_to(outer) else None

    def list_contents(self, folder: Path) -> list[Path] | None:
        """Return all that is in a folder that can be configs; None if it is written, large, empty or missing."""
        if folder not in self._listings:
            self._listings[folder] = None if folder in self.written or not folder.is_dir() else self._list(folder)
        return self._listings[folder]

    def _list(self, folder: Path) -> list[Path] | None:
        found = list(islice(walk_folder(folder), _MOST_ENTRIES + 1))
        self._allowance.spend(values=min(len(found), _MOST_FILES) * VALUES_PER_FILE)
        sizes = [status.st_size for _, status in read_entries(filter(Path.is_file, found), Path.stat)]
        fits = len(found) <= _MOST_ENTRIES and 0 < len(sizes) <= _MOST_FILES and sum(sizes) <= MAX_BYTES
        return sorted(found) if fits else None


def _has_files(path: Path) -> bool:
    return path.is_file() or (path.is_dir() and any(path.iterdir()))


def _looks_like_data(file: Path) -> bool:
    """Return whether a writable file is one that programs fill. Most are settings that merely lack ``:ro``."""
    if file.suffix in _DATABASES or not 0 < file.stat().st_size <= MAX_BYTES:
        return True
    with file.open("rb") as opened:
        return b"\0" in opened.read(4096)
