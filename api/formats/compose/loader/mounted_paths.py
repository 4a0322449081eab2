"""Inspects the local paths that a compose project mounts, to report the facts from which the cluster resolves them."""

import os
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, Literal

from msgspec.structs import replace

from api.formats.compose.loader.file_samples import sample_files
from api.formats.compose.loader.loading import Project, derive_project_name_from_folder
from api.formats.compose.mounts.facts import (
    MAX_SIBLINGS,
    ProjectFacts,
    ProjectMount,
    ProjectOrigins,
    SourceFacts,
    digest_stack_name,
)
from consensus.encoding.expansion_limits import ExpansionBudget
from consensus.model.database_addresses import DATABASE_FILE_SUFFIXES
from consensus.model.mount_source import spell_path_source
from consensus.model.secret_and_config_versions import MAX_BYTES
from runtime.directory_listing import read_entries
from runtime.file_identity import read_file_identity, read_machine_id
from runtime.portable_files import WORK_PREFIX, make_relative

_MAX_FILES = 200
_MAX_ENTRIES = 1000
"""The maximum number of files and directories in a folder that becomes configs."""
_MAX_INNER_IDENTITIES, _MAX_ENTRIES_PER_FOLDER = 500, 50
VALUES_PER_FILE = 20
"""The cost of inspecting one file, counted against the project's size limit."""


def list_project_bind_mounts(project: Project, folder: Path) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield (service name, mount) for each bind mount of a path that belongs to the project."""
    for name, service in project.document["services"].items():
        yield from ((name, mount) for mount in service.get("volumes", ()) if is_local(project, folder, mount))


def is_local(project: Project, folder: Path, mount: Mapping[str, Any]) -> bool:
    """Return whether `mount` binds a path inside `folder`, or one that the files name by a relative path."""
    source = Path(mount.get("source") or "/")
    return mount["type"] == "bind" and (source.is_relative_to(folder) or source in project.beside)


def spell_source(project: Project, folder: Path, mount: Mapping[str, Any]) -> str | None:
    """Return a mount's source as the cluster records it, or None unless it binds a project path or a host path."""
    text = str(mount.get("source") or "")
    if is_local(project, folder, mount):
        return spell_path_source(make_relative(Path(text), folder))
    return spell_path_source(text) if mount["type"] == "bind" and text.startswith("/") else None


class MountedPaths:
    """The bind mounts of a project, and their files on this machine. Methods may raise OSError and TooLarge."""

    def __init__(self, project: Project, folder: Path, allowance: ExpansionBudget) -> None:
        self._project = project
        self._folder = folder
        self._allowance = allowance
        self._listings: dict[Path, list[Path] | None] = {}
        self._paths: dict[str, Path] = {}
        self._mounts: list[ProjectMount] = []
        for name, service in project.document["services"].items():
            for mount in service.get("volumes", ()):
                if (source := spell_source(project, folder, mount)) is not None:
                    allowance.spend(values=source.count("/") + 1, size=(source.count("/") + 10) * len(source) // 10)
                    target, read_only = str(mount["target"]), bool(mount.get("read_only"))
                    self._mounts.append(ProjectMount(service=name, target=target, source=source, read_only=read_only))
                    self._paths |= {source: Path(mount["source"])} if is_local(project, folder, mount) else {}
        self._written = {self._paths.get(mount.source) for mount in self._mounts if not mount.read_only}

    def describe(self, *, can_copy: bool, folder_name: str | None, repository: tuple[str, ...]) -> ProjectFacts:
        """Return the facts about the mounts, with their origins unless `folder_name` is None."""
        return ProjectFacts(
            folder=_to_posix(self._folder),
            mounts=self._mounts,
            sources={source: self._add_samples(self._inspect(path), path) for source, path in self._paths.items()},
            declared=[key.lower() for key in self._project.document.get("volumes", {})],
            can_copy=can_copy,
            adopts=self._project.adoption is not None,
            origins=None if folder_name is None or not self._paths else self._read_origins(folder_name, repository),
        )

    def list_embeddable_contents(self, folder: Path) -> list[Path] | None:
        """List a folder's entries if the folder can be turned into configs.

        Return None if it is writable, large, empty or missing.
        """
        if folder not in self._listings:
            is_suitable = folder not in self._written and folder.is_dir()
            self._listings[folder] = self._walk_within_limits(folder) if is_suitable else None
        return self._listings[folder]

    def _inspect(self, path: Path) -> SourceFacts:
        shared, link = path in self._project.shared_paths, self._find_deepest_link(path)
        try:
            if path.is_file():
                fits, is_data = path.stat().st_size <= MAX_BYTES, path in self._written and _looks_like_data_file(path)
                return SourceFacts(
                    kind="file", fits=fits, has_files=True, looks_like_data=is_data, is_shared=shared, link=link
                )
            if not path.is_dir():
                return SourceFacts(is_shared=shared, link=link)
            fits, has_files = self.list_embeddable_contents(path) is not None, any(path.iterdir())
            return SourceFacts(kind="folder", fits=fits, has_files=has_files, is_shared=shared, link=link)
        except PermissionError:
            # A container's user may own it. That is an error only if its files are needed, and the upload reports it.
            kind: Literal["file", "folder"] = "file" if os.path.isfile(path) else "folder"
            return SourceFacts(kind=kind, has_files=True, looks_like_data=True, is_shared=shared, link=link)

    def _add_samples(self, facts: SourceFacts, path: Path) -> SourceFacts:
        samples = sample_files(path) if facts.has_files else []
        self._allowance.spend(values=len(samples))
        return replace(
            facts,
            samples=tuple(each.digest for each in samples),
            first_files={each.name: each.sha256 for each in samples},
            modified_at_s=max((each.modified_at_s for each in samples), default=0.0),
        )

    def _find_deepest_link(self, path: Path) -> str:
        steps = (each for each in (path, *path.parents) if not self._folder.is_relative_to(each))
        return next((spell_path_source(make_relative(it, self._folder)) for it in steps if os.path.islink(it)), "")

    def _read_origins(self, folder_name: str, repository: tuple[str, ...]) -> ProjectOrigins:
        project = Path(os.path.realpath(self._folder))
        paths = {source: Path(os.path.realpath(path)) for source, path in self._paths.items()}
        seen = {each for path in (project, *paths.values()) for each in (path, *path.parents)}
        seen.update(islice(_list_near_entries(sorted(set(paths.values()))), _MAX_INNER_IDENTITIES))
        return ProjectOrigins(
            machine=read_machine_id(),
            project=_to_posix(project),
            name=folder_name,
            repository=repository,
            siblings=_list_siblings(Path(os.path.abspath(self._folder))),
            paths={source: _to_posix(path) for source, path in paths.items()},
            identities={_to_posix(each): read_file_identity(each) for each in sorted(seen) if os.path.exists(each)},
        )

    def _walk_within_limits(self, folder: Path) -> list[Path] | None:
        own = (path for path in folder.rglob("*") if f"/{WORK_PREFIX}" not in f"/{path.relative_to(folder).as_posix()}")
        found = list(islice(own, _MAX_ENTRIES + 1))
        self._allowance.spend(values=min(len(found), _MAX_FILES) * VALUES_PER_FILE)
        sizes = [status.st_size for _, status in read_entries(filter(Path.is_file, found), Path.stat)]
        fits = len(found) <= _MAX_ENTRIES and 0 < len(sizes) <= _MAX_FILES and sum(sizes) <= MAX_BYTES
        return sorted(found) if fits else None


def _list_near_entries(folders: Sequence[Path]) -> Iterator[Path]:
    """Yield the first entries of the folders, and then those of their subfolders. A mounted path may be there now."""
    for _ in range(2):
        paths = (folder / name for folder in folders[:_MAX_INNER_IDENTITIES] for name in _list_first_names(folder))
        folders = [path for path in paths if not os.path.islink(path)]
        yield from folders


def _list_siblings(project: Path) -> list[str]:
    paths = (project.parent / name for name in _list_first_names(project.parent, MAX_SIBLINGS))
    folders = (each for each in paths if os.path.isdir(each) and not os.path.islink(each))
    return sorted({digest_stack_name(derive_project_name_from_folder(each)) for each in folders})


def _list_first_names(folder: Path, limit: int = _MAX_ENTRIES_PER_FOLDER) -> list[str]:
    try:
        with os.scandir(folder) as listing:
            return list(islice((each.name for each in listing), limit))
    except OSError:
        return []  # It is a file or missing, or only its container may read it.


def _to_posix(path: Path) -> str:
    """Return an absolute path as text with slashes. A Windows drive becomes its first part."""
    return "/" + os.fsencode(path.as_posix()).decode(errors="replace").strip("/")


def _looks_like_data_file(file: Path) -> bool:
    """Return whether a writable file seems to hold application data. Most are config files that merely lack ``:ro``."""
    if file.suffix in DATABASE_FILE_SUFFIXES or not 0 < file.stat().st_size <= MAX_BYTES:
        return True
    with file.open("rb") as opened:
        return b"\0" in opened.read(4096)
