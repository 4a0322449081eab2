"""Volumes and mounts for the process engine, implemented as directories and symbolic links.

Without privileges, a process cannot get a file system of its own. So a mount is a symbolic link at its target under the
task's root (`root/data` for `/data`), and the volume's path is in HIVEMIND_VOLUME_<NAME>. `read_only` is not enforced,
and a `tmpfs` is a directory that is emptied before each run. All methods block, but only `purge` can take long.
"""

import os
import re
import secrets
import shutil
import stat
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from runtime.directory_listing import read_entries
from runtime.engine.base import Mount, VolumeState, find_bind_volume_path
from runtime.engine.errors import InvalidSpec, PathNotFound, VolumeNotFound
from runtime.engine.process.task_command import UserIds, resolve_task_path
from runtime.trees import remove_tree

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}")
_TMPFS_MODE = 0o1777
_DISCARDED = "..discarded-"
"""The prefix of directories awaiting deletion.

A volume being created is named with one leading dot. No volume name begins with a dot, so the two cannot be confused.
"""


class VolumeMetadata(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The contents of volume.json. For a bind-mounted volume, `bound` is the directory that `data` links to."""

    name: str
    labels: Mapping[str, str]
    created_at_s: float
    bound: str = ""


class Volumes:
    """Manages the named volumes stored under one directory."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        folder.mkdir(parents=True, exist_ok=True)

    def create(
        self, name: str, labels: Mapping[str, str], driver: str, now_s: float, options: Mapping[str, str] = {}
    ) -> VolumeState:
        """Create a volume, or return the existing volume with this name. Raises InvalidSpec."""
        if driver != "local":
            raise InvalidSpec(f"volume {name}: the process engine has no volume driver {driver!r}, only 'local'")
        if "size" in options:
            raise InvalidSpec(f"volume {name}: the process engine has no quota for directories")
        bound = find_bind_volume_path(options)
        if options and not bound:
            raise InvalidSpec(f"volume {name}: the process engine mounts no file systems ({options.get('type')})")
        folder = self._path(name)
        if not folder.exists():
            new = self._folder / f".{name}"
            shutil.rmtree(new, ignore_errors=True)
            new.mkdir(parents=True)
            if bound:
                (new / "data").symlink_to(bound)
            else:
                (new / "data").mkdir()
            document = VolumeMetadata(name=name, labels=labels, created_at_s=now_s, bound=bound)
            (new / "volume.json").write_bytes(msgspec.json.encode(document))
            new.rename(folder)
        return self._read_volume_state(folder)

    def list(self, labels: Mapping[str, str]) -> Sequence[VolumeState]:
        """Return the volumes that have all of `labels`."""
        folders = (path for path in sorted(self._folder.iterdir()) if not path.name.startswith("."))
        return [
            state
            for _, state in read_entries(folders, self._read_volume_state)
            if labels.items() <= state.labels.items()
        ]

    def discard(self, name: str) -> None:
        """Remove a volume instantly by renaming it; `purge` deletes the data later. Raises VolumeNotFound."""
        try:
            self._path(name).rename(self._folder / f"{_DISCARDED}{secrets.token_hex(8)}")
        except FileNotFoundError:
            raise VolumeNotFound(f"no volume {name}") from None

    def purge(self) -> None:
        """Delete the data of all discarded volumes. Anything that cannot be deleted now is left for the next call."""
        for folder in list(self._folder.glob(f"{_DISCARDED}*")):
            with suppress(OSError):
                remove_tree(folder)

    def link(self, root: Path, mounts: Sequence[Mount], now_s: float, owner: UserIds | None) -> Mapping[str, Path]:
        """Link the mounts into a task's root, creating missing volumes. Returns the volumes' paths by name.

        Raises:
            PathNotFound: a bind mount's source does not exist.
            InvalidSpec: a target is not a path in a container, or another mount has files there.
        """
        paths: dict[str, Path] = {}
        linked: set[Path] = set()
        # Outer mounts first, as in Docker.
        for mount in sorted(mounts, key=lambda mount: len(resolve_task_path(root, mount.target).parts)):
            target = resolve_task_path(root, mount.target)
            _remove_parent_symlinks(target, root, linked)
            if not linked.isdisjoint(target.parents):
                if self._is_exposed_by_outer_mount(mount, target):
                    continue
                _refuse_mount_over_existing_files(mount, target)
            if mount.kind == "volume":
                volume = self.create(mount.source, {}, "local", now_s)
                source = Path(volume.path)
                if volume.is_bound and not source.is_dir():
                    raise PathNotFound(volume.path)
                paths[mount.source] = source
                if owner is not None:
                    os.chown(source, owner.uid, owner.gid)
                source /= mount.sub_path
            elif mount.kind == "tmpfs":
                shutil.rmtree(target, ignore_errors=True)
                target.mkdir(parents=True)
                target.chmod(_TMPFS_MODE)
                if mount.name:
                    paths[mount.name] = target
                continue
            else:
                source = Path(mount.source)
                if not source.is_absolute() or not source.exists():
                    raise PathNotFound(mount.source)
            if mount.name:
                paths[mount.name] = source
            target.parent.mkdir(parents=True, exist_ok=True)
            if target.is_dir() and not target.is_symlink():
                target.rmdir()
            target.unlink(missing_ok=True)
            target.symlink_to(source)
            linked.add(target)
        return paths

    def _is_exposed_by_outer_mount(self, mount: Mount, target: Path) -> bool:
        """Return whether an enclosing mount already exposes the source of `mount` at `target`."""
        if mount.kind == "tmpfs" or target.is_symlink() or not target.exists():
            return False
        source = Path(mount.source) if mount.kind == "bind" else self._path(mount.source) / "data" / mount.sub_path
        return source.exists() and source.samefile(target)

    def _path(self, name: str) -> Path:
        if not _NAME.fullmatch(name):
            raise InvalidSpec(f"not a volume name: {name!r}; use letters, digits, _ . -, first a letter or digit")
        return self._folder / name

    def _read_volume_state(self, folder: Path) -> VolumeState:
        document = msgspec.json.decode((folder / "volume.json").read_bytes(), type=VolumeMetadata)
        return VolumeState(
            name=document.name,
            driver="local",
            labels=document.labels,
            path=document.bound or str(folder / "data"),
            created_at_s=document.created_at_s,
            is_bound=bool(document.bound),
        )


def _refuse_mount_over_existing_files(mount: Mount, target: Path) -> None:
    """Raise InvalidSpec if `target`, which is inside another mount, has files that `mount` would delete.

    Links, empty files and empty directories have no data. A directory with the mode `_TMPFS_MODE` is the tmpfs of an
    earlier run, and may be deleted.
    """
    if target.is_symlink() or not target.exists():
        return
    status = target.stat()
    if target.is_dir():
        is_tmpfs = mount.kind == "tmpfs" and stat.S_IMODE(status.st_mode) == _TMPFS_MODE
        has_data = not is_tmpfs and any(target.iterdir())
    else:
        has_data = status.st_size > 0
    if has_data:
        raise InvalidSpec(f"mount {mount.target}: the process engine cannot hide {target.resolve()}; move it away")


def _remove_parent_symlinks(target: Path, root: Path, linked: set[Path]) -> None:
    """Remove the symbolic links among the parents of `target`, except the mount links in `linked`.

    The task's user may have planted them in an earlier run, to trick the daemon into changing other files on the
    machine.
    """
    folder = root
    for part in target.relative_to(root).parts[:-1]:
        folder /= part
        if folder.is_symlink() and folder not in linked:
            folder.unlink()
