"""The user's compose projects, and the edits of their files and folders.

Paths are those on the server: projects are in ``/home``, and host paths in ``/host``. A named volume is written as
``/volumes/KEY``. A path that ends with ``.db`` is a file. An edit that does not apply is skipped, so that any step can
be removed from a sequence.
"""

import posixpath
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import PurePosixPath

HOME, HOST, VOLUMES = PurePosixPath("/home"), PurePosixPath("/host"), PurePosixPath("/volumes")
SPELLINGS = ("plain", "slash", "dots", "parent", "variable", "absolute", "long", "link")


@dataclass(frozen=True)
class Mount:
    source: PurePosixPath
    is_read_only: bool = False
    spelling: str = "plain"


Services = dict[str, dict[str, Mount]]
"""The mounts of each service, by their container paths."""


@dataclass
class Project:
    """`name` is the stack's name if the user gives one. `revision` is a part of each service's command."""

    key: str
    folder: PurePosixPath
    name: str | None = None
    services: Services = field(default_factory=dict)
    revision: int = 0

    @property
    def stack(self) -> str:
        return self.name or self.folder.name

    def list_mounts(self) -> Iterator[tuple[str, str, Mount]]:
        for service, mounts in self.services.items():
            yield from ((service, target, mount) for target, mount in mounts.items())

    def parse_source(self, text: str) -> PurePosixPath:
        if text.startswith("."):
            return PurePosixPath(posixpath.normpath(self.folder / text))
        return HOST / text[1:] if text.startswith("/") else VOLUMES / text

    def format_source(self, source: PurePosixPath) -> str:
        if source.is_relative_to(HOME):
            relative = posixpath.relpath(source, self.folder)
            return relative if relative.startswith(".") else f"./{relative}"
        return f"/{source.relative_to(HOST)}" if source.is_relative_to(HOST) else source.name


@dataclass(frozen=True)
class Create:
    path: PurePosixPath
    has_files: bool


@dataclass(frozen=True)
class Move:
    old: PurePosixPath
    new: PurePosixPath

    def apply(self, path: PurePosixPath) -> PurePosixPath:
        return self.new / path.relative_to(self.old) if path.is_relative_to(self.old) else path


class Workspace:
    """Two projects in sibling folders. `paths` has all that a step has created or mounted."""

    def __init__(self) -> None:
        self.projects = {key: Project(key, HOME / key) for key in ("a", "b")}
        self.paths = {each.folder for each in self.projects.values()}

    def edit(self, step: Sequence[str]) -> Create | Move | None:
        """Apply an edit, and return the change that it needs in the folders. Raises ValueError for an unknown one."""
        name, key, *words = step
        project = self.projects[key]
        services = project.services
        match name, *words:
            case "create", source, "files" | "empty" as contents:
                self.paths.add(path := project.parse_source(source))
                return Create(path, contents == "files")
            case "mount", service, text:
                source, target, *options = text.split(":")
                self.paths.add(path := project.parse_source(source))
                services.setdefault(service, {})[target] = Mount(path, options == ["ro"])
            case "mv", old, new:
                return self._move(Move(project.parse_source(old), project.parse_source(new)))
            case "mv-project", new:
                return self._move(Move(project.folder, HOME / new))
            case "name", new:
                project.name = None if new == "-" else new
            case ("touch",):
                project.revision += 1
            case "remove", service:
                services.pop(service, None)
            case "rename", service, new:
                if service in services:
                    services[new] = services.pop(service)
            case "unmount" | "retarget" | "toggle-ro" | "spell", service, target, *_:
                if target in services.get(service, {}):
                    _edit_mount(services[service], name, *words[1:])
            case _:
                raise ValueError(f"expected an edit, got {' '.join(step)!r}")
        return None

    def _move(self, move: Move) -> Move | None:
        """Move a path, and make the matching edit in all projects."""
        if move.new.is_relative_to(move.old) or any(each.is_relative_to(move.new) for each in self.paths):
            return None
        self.paths = {*map(move.apply, self.paths), move.new}
        for project in self.projects.values():
            project.folder = move.apply(project.folder)
            for service, target, mount in list(project.list_mounts()):
                project.services[service][target] = replace(mount, source=move.apply(mount.source))
        return move


def _edit_mount(mounts: dict[str, Mount], edit: str, target: str, argument: str = "") -> None:
    mount = mounts.pop(target)
    if edit == "retarget":
        mounts[argument] = mount
    elif edit == "toggle-ro":
        mounts[target] = replace(mount, is_read_only=not mount.is_read_only)
    elif edit == "spell":
        mounts[target] = replace(mount, spelling=argument)


def is_file(path: PurePosixPath) -> bool:
    return path.suffix == ".db" and path.parent != VOLUMES


def overlap(one: PurePosixPath, other: PurePosixPath) -> bool:
    return one.is_relative_to(other) or other.is_relative_to(one)
