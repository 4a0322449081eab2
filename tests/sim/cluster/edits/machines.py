"""The folders on the server and the laptop, the nodes' separate disks, and the files that containers see.

The server is node 1. Its disk is a real directory, which the daemons of the other nodes cannot see: for them, the same
paths lead to disks of their own. Every node has the same empty host paths, as servers have ``/media``.
"""

import json
import os
import posixpath
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from types import SimpleNamespace
from typing import Any

import pytest

from runtime import file_identity
from tests.sim.cluster.edits.model import DeployedMount
from tests.sim.cluster.edits.projects import HOME, HOST, Create, Mount, Move, Project, is_file
from tests.support.simulated.host import current_host
from tests.support.simulated.programs import Process

REPOSITORY_PATH = "project"
_OWN_MACHINES = ("server", "laptop")
_LINK = "link-"


class Machines:
    """`current` is the machine on which the command line runs."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch) -> None:
        self.current = "server"
        self._root = root
        self._clones = 0
        self._moves: list[Move] = []
        self._moves_at_start: dict[Process, int] = {}
        for disk in ("server", "node-2", "node-3"):
            self.locate(disk, HOST / "media/films").mkdir(parents=True)
        for key in "ab":
            self.change(Create(HOME / key, has_files=False))
        patch.setattr(file_identity, "platform", SimpleNamespace(node=self._get_host_name))
        for name in ("stat", "lstat", "scandir", "listdir"):
            patch.setattr(os, name, self._redirect(getattr(os, name)))

    def locate(self, machine: str, path: PurePosixPath) -> Path:
        return self._root / machine / path.relative_to("/")

    def to_server_path(self, real: str) -> PurePosixPath:
        return "/" / PurePosixPath(real).relative_to(self._root / "server")

    def change(self, change: Create | Move) -> None:
        """Make the same change on the server and the laptop."""
        for machine in _OWN_MACHINES:
            if isinstance(change, Create):
                _create(self.locate(machine, change.path), f"{change.path} {len(self._moves)}\n" * change.has_files)
            elif (old := self.locate(machine, change.old)).exists():
                self.locate(machine, change.new).parent.mkdir(parents=True, exist_ok=True)
                old.rename(self.locate(machine, change.new))
        self._moves += [change] if isinstance(change, Move) else []

    def check_out(self, project: Project, machine: str) -> tuple[Path, list[DeployedMount]]:
        """Write a project's compose file on a machine, and make that the current one. Return its folder and mounts."""
        if machine not in _OWN_MACHINES:
            self._clones += 1
            clone = f"{machine}-{self._clones}"
            shutil.copytree(self._root / "laptop", self._root / clone, ignore=shutil.ignore_patterns(f"{_LINK}*"))
            machine = clone
        self.current = machine
        services: dict[str, Any] = {}
        uses = []
        for service in project.services:
            services[service] = {"image": "app", "command": ["sleep", str(100_000 + project.revision)], "volumes": []}
        for service, target, mount in project.list_mounts():
            text, spelled = self._spell(project, mount)
            is_long = mount.spelling == "long" and mount.source.is_relative_to(HOME)
            long = {"type": "bind", "source": text, "target": target, "read_only": mount.is_read_only}
            services[service]["volumes"].append(long if is_long else f"{text}:{target}{':ro' * mount.is_read_only}")
            anchor = next(each for each in (mount.source, *mount.source.parents) if self.locate(machine, each).exists())
            uses.append(
                DeployedMount(
                    service,
                    target,
                    mount.source,
                    spelled,
                    machine if machine in _OWN_MACHINES else None,
                    anchor,
                    mount.is_read_only,
                )
            )
        named = {use.spelled: {} for use in uses if not use.spelled.startswith((".", "/"))}
        folder = self.locate(machine, project.folder)
        (folder / "compose.yaml").write_text(json.dumps({"services": services, "volumes": named}))
        return folder, uses

    def _spell(self, project: Project, mount: Mount) -> tuple[str, str]:
        """Return the source as the compose file has it, and normalised."""
        plain, machine = project.format_source(mount.source), self.current
        real, is_inside = self.locate(machine, mount.source), mount.source.is_relative_to(project.folder)
        if not mount.source.is_relative_to(HOME):
            text = str(self.locate("server", mount.source)) if plain.startswith("/") else plain
            return text, text
        is_git = machine.startswith("git")
        match mount.spelling:
            case "slash" if not is_file(mount.source):
                return f"{plain}/", plain
            case "dots" if is_inside:
                return f"././{plain}", plain
            case "parent" if not is_git:
                return f"../{project.folder.name}/{plain}", plain
            case "variable" if is_inside and not is_git:
                return posixpath.normpath(f"${{PWD}}/{plain}"), plain
            case "absolute" if is_inside and not is_git:
                return str(real), plain
            case "absolute" | "dots" if machine == "server" and real.exists():
                # Outside the project, both are host paths.
                return f"./{plain}" if mount.spelling == "dots" else str(real), str(real)
            case "link" if machine in _OWN_MACHINES and real.exists() and mount.source != project.folder:
                link = self.locate(machine, project.folder) / f"{_LINK}{'-'.join(mount.source.parts[2:])}"
                link.unlink(missing_ok=True)
                link.symlink_to(plain)
                return f"./{link.name}", f"./{link.name}"
        return plain, plain

    def list_committed_files(self, folder: Path) -> dict[str, str]:
        """Return the files of a repository that has the project, and the folders beside it."""
        files = {}
        for path in sorted(folder.parent.rglob("*")):
            if path.is_file() and path.is_relative_to(folder):
                files[f"{REPOSITORY_PATH}/{path.relative_to(folder)}"] = path.read_text()
            elif path.is_file() and path.name != "compose.yaml":
                files[str(path.relative_to(folder.parent))] = path.read_text()
        return files

    def locate_mount(self, process: Process, target: str) -> Path | None:
        """Return the file or directory that a container has at `target`; None if it has no such mount."""
        moves = self._moves[self._moves_at_start.setdefault(process, len(self._moves)) :]
        for mount in process.spec.mounts:
            if mount.target == target:
                real = process.volumes[target] / mount.sub_path if mount.kind == "volume" else Path(mount.source)
                if not real.is_relative_to(self._root / "server"):
                    return real
                path = self.to_server_path(str(real))
                # A bind mount follows its directory.
                for move in moves:
                    path = move.apply(path)
                return self.locate(_name_disk(process.node), path)
        return None

    def _get_host_name(self) -> str:
        host = current_host.get()
        return self.current if host is None else _name_disk(host.number)

    def _redirect(self, function: Callable[..., Any]) -> Callable[..., Any]:
        server = f"{self._root}/server/"

        def call(path: Any = ".", **options: Any) -> Any:
            host = current_host.get()
            if host is not None and host.number > 1 and str(path).startswith(server):
                path = f"{self._root}/{_name_disk(host.number)}/{str(path).removeprefix(server)}"
            return function(path, **options)

        return call


def _name_disk(node: int) -> str:
    return "server" if node == 1 else f"node-{node}"


def _create(path: Path, settings: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    if is_file(PurePosixPath(path)):
        path.touch()
        return
    path.mkdir(exist_ok=True)
    if settings:
        (path / "settings.txt").write_text(settings)


def write_row(mounted: Path, name: str) -> None:
    """Add a row: a line of a mounted file, or a file in a mounted directory."""
    if mounted.is_file():
        with mounted.open("a") as file:
            file.write(f"{name}\n")
    else:
        mounted.mkdir(parents=True, exist_ok=True)
        (mounted / name).write_text(name)


def read_rows(mounted: Path) -> Iterator[PurePosixPath]:
    if mounted.is_file():
        yield from (PurePosixPath(line) for line in mounted.read_text().splitlines() if line.startswith("row-"))
    elif mounted.is_dir():
        for path in mounted.iterdir():
            if path.name.startswith("row-"):
                yield PurePosixPath(path.name)
            elif not path.is_symlink():
                yield from (path.name / rest for rest in read_rows(path))
