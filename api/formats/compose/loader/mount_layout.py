"""Decides whether each local path that a compose project mounts becomes a volume or configs.

A path goes into a volume if containers store data in it, if it is too large for configs, or if it overlaps such data.
With nested paths, the outermost path gets the volume and the inner paths become subpaths of it. A volume that the stack
already has keeps its path. Files that no container writes get a volume that every node can mount.

When a stack adopts a running compose project, every writable file goes into a volume, and a path that other containers
use gets its own volume.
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
from consensus.model.expansion_limits import ExpansionBudget
from consensus.model.namespace import make_valid_name
from consensus.model.secret_and_config_versions import MAX_BYTES
from runtime.directory_listing import read_entries, walk_folder

_MAX_FILES = 200
_MAX_ENTRIES = 1000
"""The maximum number of files and directories in a folder that becomes configs."""
VALUES_PER_FILE = 20
"""The cost of inspecting one file, counted against the project's size limit."""
_DATABASE_SUFFIXES = (".db", ".sqlite", ".sqlite3")


class VolumeLocation(Struct, frozen=True):
    """The volume, and the path within it, that holds a mounted local path.

    Attributes:
        root: the local directory that corresponds to the volume's root.
        sub_path: the mounted path relative to `root`; "" for the whole volume.
        on_all_nodes: whether the volume should be of type `folder`, which every node can mount.
    """

    volume: str
    root: Path
    sub_path: str = ""
    on_all_nodes: bool = False


def list_project_bind_mounts(project: Project, folder: Path) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield (service name, mount) for each bind mount of a path that belongs to the project."""
    for name, service in project.document["services"].items():
        yield from ((name, mount) for mount in service.get("volumes", ()) if is_local(project, folder, mount))


def is_local(project: Project, folder: Path, mount: Mapping[str, Any]) -> bool:
    """Return whether `mount` binds a path inside `folder`, or one that the files name by a relative path."""
    source = Path(mount.get("source") or "/")
    return mount["type"] == "bind" and (source.is_relative_to(folder) or source in project.beside)


class MountLayout:
    """Assigns a project's mounted paths to volumes. Methods may raise OSError and TooLarge.

    Args:
        volumes: maps the name of each existing volume to whether it began as a copy of the project's files.
        copies: whether the caller can copy files into volumes. If not, the available files become configs.
    """

    def __init__(
        self, project: Project, folder: Path, volumes: Mapping[str, bool], allowance: ExpansionBudget, *, copies: bool
    ) -> None:
        self._folder = folder
        self._volumes = volumes
        self._allowance = allowance
        self._copies = copies
        self._adopts, self._shared = project.adoption is not None, project.shared_paths
        self._declared = {kind: set(map(str.lower, project.document.get(kind, {}))) for kind in ("configs", "volumes")}
        self._places: dict[Path, VolumeLocation | None] = {}
        self._listings: dict[Path, list[Path] | None] = {}
        mounts = [mount for _, mount in list_project_bind_mounts(project, folder)]
        self.sources = {Path(mount["source"]) for mount in mounts}
        self._inner: dict[Path, list[Path]] = {}
        for path in sorted(self.sources):
            allowance.spend(values=len(path.parts), size=len(path.parts) * len(str(path)) // 10)
            for outer in self.sources.intersection(path.parents):
                self._inner.setdefault(outer, []).append(path)
        self.written = {Path(mount["source"]) for mount in mounts if not mount.get("read_only")}
        self._data = {path for path in self.written if not path.is_file() or _looks_like_data_file(path)}
        self._around_data = {
            each for path in self._data if self._find_existing_volume(path) is None for each in path.parents
        }

    def derive_name_from_path(self, kind: str, path: Path, suffix: str = "") -> str:
        """Derive a volume or config name from a path: ``./proxy/nginx.conf`` becomes ``proxy.nginx.conf``.

        A hash is added if the project already declares that name.
        """
        parts = Path(os.path.relpath(path, self._folder)).parts
        text = (".".join(part for part in parts if part != "..") or "folder") + suffix
        return make_valid_name(f"./{text}") if make_valid_name(text) in self._declared[kind] else make_valid_name(text)

    def find_volume_location(self, path: Path) -> VolumeLocation | None:
        """Return the volume location of a mounted path, or None if the path becomes configs."""
        if path not in self._places:
            own = self._make_file_location(path) if path.is_file() else self._make_folder_location(path)
            found = self._find_existing_volume(path) or (
                own if path in self._shared else self._choose_volume_location(path)
            )
            self._places[path] = found or (own if self._adopts and path in self.written else None)
        return self._places[path]

    def list_mounted_paths_below(self, outer: Path) -> list[Path]:
        """Return the mounted paths below `outer`."""
        inner = self._inner.get(outer, [])
        self._allowance.spend(values=len(inner))
        return inner

    def _make_folder_location(self, path: Path) -> VolumeLocation:
        return VolumeLocation(self.derive_name_from_path("volumes", path), path)

    def _make_file_location(self, path: Path) -> VolumeLocation:
        return VolumeLocation(self.derive_name_from_path("volumes", path, ".file"), path.parent, path.name)

    def _make_read_only_shared_location(self, path: Path) -> VolumeLocation:
        """Return the location of a read-only path in a volume that every node can mount.

        Its name differs from that of the local volume, which the path will need as soon as a service writes to it.
        """
        as_file = VolumeLocation(
            self.derive_name_from_path("volumes", path, ".file.ro"), path.parent, path.name, on_all_nodes=True
        )
        # The path does not exist when a node parses the stack's stored files.
        if path.is_file() or (not path.exists() and as_file.volume in self._volumes):
            return as_file
        return VolumeLocation(self.derive_name_from_path("volumes", path, ".ro"), path, on_all_nodes=True)

    def _find_existing_volume(self, path: Path) -> VolumeLocation | None:
        """Return the stack's existing volume for exactly this path, if any.

        For a path that nothing writes, a matching name is not enough: the volume must have begun as a copy of project
        files.
        """
        places = [self._make_folder_location(path)] * (not path.is_file()) + [self._make_file_location(path)] * (
            not path.is_dir()
        )
        for place in places:
            if place.volume in self._volumes and (self._volumes[place.volume] or path in self.written):
                return place
        return None

    def _choose_volume_location(self, path: Path) -> VolumeLocation | None:
        fits = path.stat().st_size <= MAX_BYTES if path.is_file() else self.list_embeddable_contents(path) is not None
        is_data = path in self._data or path in self._around_data
        is_near_data = is_data or not self._data.isdisjoint(path.parents)
        if not is_near_data and path not in self.written:
            place = self._make_read_only_shared_location(path)
            if place.volume in self._volumes or (self._copies and not fits and _has_files(path)):
                return place
        if not self._copies and (fits or path.is_file()):
            return None
        if is_near_data:
            for outer in path.parents:
                if (around := self._find_enclosing_location(path, outer)) is not None:
                    return replace(around, sub_path=path.relative_to(around.root).as_posix())
        if fits and not is_data:
            return None
        return self._make_file_location(path) if path.is_file() else self._make_folder_location(path)

    def _find_enclosing_location(self, path: Path, outer: Path) -> VolumeLocation | None:
        if outer in self.sources:
            place = self.find_volume_location(outer)
        elif path in self._data and outer.is_relative_to(self._folder):
            # Keep the data in place even if the service that mounted `outer` was removed, or is in another profile.
            place = (
                self._make_folder_location(outer)
                if self.derive_name_from_path("volumes", outer) in self._volumes
                else None
            )
        else:
            return None
        # If the path goes through a symbolic link, its files are not inside `outer`.
        return place if place is not None and path.resolve() == outer.resolve() / path.relative_to(outer) else None

    def list_embeddable_contents(self, folder: Path) -> list[Path] | None:
        """List a folder's entries if the folder can be turned into configs.

        Return None if it is writable, large, empty or missing.
        """
        if folder not in self._listings:
            self._listings[folder] = (
                None if folder in self.written or not folder.is_dir() else self._walk_within_limits(folder)
            )
        return self._listings[folder]

    def _walk_within_limits(self, folder: Path) -> list[Path] | None:
        found = list(islice(walk_folder(folder), _MAX_ENTRIES + 1))
        self._allowance.spend(values=min(len(found), _MAX_FILES) * VALUES_PER_FILE)
        sizes = [status.st_size for _, status in read_entries(filter(Path.is_file, found), Path.stat)]
        fits = len(found) <= _MAX_ENTRIES and 0 < len(sizes) <= _MAX_FILES and sum(sizes) <= MAX_BYTES
        return sorted(found) if fits else None


def _has_files(path: Path) -> bool:
    return path.is_file() or (path.is_dir() and any(path.iterdir()))


def _looks_like_data_file(file: Path) -> bool:
    """Return whether a writable file seems to hold application data. Most are config files that merely lack ``:ro``."""
    if file.suffix in _DATABASE_SUFFIXES or not 0 < file.stat().st_size <= MAX_BYTES:
        return True
    with file.open("rb") as opened:
        return b"\0" in opened.read(4096)
