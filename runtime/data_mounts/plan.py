"""What a container gets from its secrets and configs: files, variables, and the mounts that show it the files. Pure.

In `/run/secrets`, `/run/configs` and its `data_directories`, a container sees a whole folder, so files there are
replaced atomically. Anywhere else it sees a single file, because a mounted folder would hide the image's own files
beside it. So does it where the file is writable. A single file must be rewritten in place: a mounted file that is
replaced by a rename keeps its old content in the container.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path, PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.container_settings import ContainerSettings
from consensus.model.data_mounts import mounted
from consensus.model.mounts import BindMount, DataKind, ScratchMount, VolumeMount, normal
from runtime.engine.base import ContainerSpec, Mount
from runtime.labels import SECRET_VARIABLES

FOLDERS = ("/run/secrets", "/run/configs")
"""The folders that are mounted whole."""


class DataVersion(Struct, frozen=True):
    """A version of a secret or config. `name` is the key of its row."""

    kind: DataKind
    name: str
    version: int

    def __str__(self) -> str:
        return f"{self.kind} {self.name!r} version {self.version}"


class DataFile(Struct, frozen=True, kw_only=True):
    """A file of the container.

    Attributes:
        path: its absolute path in the container.
        uid, gid: by default the daemon's own, which is usually root.
        in_place: whether the container sees only this file, so that it must not be replaced by a rename.
        writable: whether the container may change the file, which is then rewritten only for another version.
        signal: the signal that the container gets after a change; "" for none.
    """

    value: DataVersion
    path: str
    mode: int
    uid: int | None
    gid: int | None
    in_place: bool
    writable: bool = False
    signal: str = ""


class DataPlan(Struct, frozen=True, kw_only=True):
    """All that is written for one container.

    Attributes:
        variables: the environment variables with secret values, which no file on a disk may contain.
        empty_files, folders: absolute paths in the container. The folders include the mount points of other mounts,
            which the engine cannot create in a read-only folder.
    """

    files: tuple[DataFile, ...] = ()
    variables: Mapping[str, DataVersion] = {}
    mounts: tuple[Mount, ...] = ()
    empty_files: tuple[str, ...] = ()
    folders: tuple[str, ...] = ()


class Delivered(Struct, frozen=True, kw_only=True):
    """What the engine needs to know for a new container.

    Attributes:
        env_file: the file with the variables that have secret values; "" for none.
        has_references: whether texts of the container's spec refer to these values.
    """

    mounts: tuple[Mount, ...] = ()
    env_file: str = ""
    has_references: bool = False

    def added_to(self, spec: ContainerSpec) -> ContainerSpec:
        """`spec` with these mounts and variables."""
        if self == NOTHING:
            return spec
        labels = {**spec.labels, SECRET_VARIABLES: self.env_file} if self.has_references else spec.labels
        return replace(spec, mounts=(*spec.mounts, *self.mounts), env_file=self.env_file, labels=labels)


NOTHING = Delivered()


def data_plan(settings: ContainerSettings, folder: Path) -> DataPlan:
    """The plan for any container of a replica, whose own folder on the node is `folder`."""
    files, variables = [], {}
    whole = [normal(directory.mount_path) for directory in settings.data_directories]
    others = set(map(normal, _list_other_mounts(settings)))
    mount_points = others.union(whole)
    mounts = {path: _bind(folder, path) for path in whole}
    for kind, mount in mounted(settings):
        value = DataVersion(kind, mount.name, mount.used_version)
        if mount.env is not None:
            variables[mount.env] = value
            continue
        path = mount.path(kind)
        around = _find_nearest(path, mount_points)
        usual = next((known for known in FOLDERS if path.startswith(f"{known}/")), path)
        shown = path if mount.writable else around if around and around not in others else usual
        mounts[shown] = _bind(folder, shown, writable=mount.writable)
        files.append(
            DataFile(
                value=value,
                path=path,
                mode=int(mount.mode, 8),
                uid=mount.uid,
                gid=mount.gid,
                in_place=shown == path,
                writable=mount.writable,
                signal=mount.signal if mount.follows and mount.on_change == "signal" else "",
            )
        )
    empty = [f"{normal(each.mount_path)}/{name}" for each in settings.data_directories for name in each.empty]
    points = sorted(path for path in others.difference(empty) if _find_nearest(path, mount_points) in mounts)
    return DataPlan(
        files=tuple(files),
        variables=variables,
        mounts=tuple(mounts.values()),
        empty_files=tuple(path for path in empty if not path.endswith("/")),
        folders=(*whole, *points, *(path for path in empty if path.endswith("/"))),
    )


def _list_other_mounts(settings: ContainerSettings) -> list[str]:
    volumes: Sequence[VolumeMount] = getattr(settings, "volumes", ())
    mounts: list[VolumeMount | BindMount | ScratchMount] = [*volumes, *settings.binds, *settings.scratch]
    return [*(mount.mount_path for mount in mounts), *settings.anonymous_volumes]


def _find_nearest(path: str, folders: Collection[str]) -> str | None:
    """Return the innermost of `folders` that `path` is in."""
    return next((parent for parent in map(str, PurePosixPath(path).parents) if parent in folders), None)


def _bind(folder: Path, path: str, *, writable: bool = False) -> Mount:
    return Mount(kind="bind", source=str(inside(folder, path)), target=path, read_only=not writable)


def inside(folder: Path, path: str) -> Path:
    """The path on the node for an absolute path in the container, whose own folder is `folder`."""
    return folder / "files" / path.lstrip("/")
