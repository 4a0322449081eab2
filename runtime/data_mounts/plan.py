"""Plans the files, environment variables and mounts that give a container its secrets and configs.

This module does no I/O.

`/run/secrets`, `/run/configs` and the container's `data_directories` are mounted as whole folders, so files in them can
be replaced atomically. Any other file is mounted individually, because mounting its folder would hide the image's own
files there. Writable files are also mounted individually. An individually mounted file must be rewritten in place:
after a rename, the container would still see the old content.
"""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path, PurePosixPath

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.container_settings import ContainerSettings
from consensus.model.mounts import BindMount, DataKind, ScratchMount, VolumeMount, normalize_path
from consensus.model.secret_and_config_mounts import list_secret_and_config_mounts
from runtime.engine.base import ContainerSpec, Mount
from runtime.labels import SECRET_VARIABLES

DEFAULT_FOLDERS = ("/run/secrets", "/run/configs")
"""The default folders for secrets and configs, which are mounted whole rather than file by file."""


class SecretOrConfigVersion(Struct, frozen=True):
    """Identifies one version of a secret or config. `name` is its key in the cluster state."""

    kind: DataKind
    name: str
    version: int

    def __str__(self) -> str:
        return f"{self.kind} {self.name!r} version {self.version}"


class SecretOrConfigFile(Struct, frozen=True, kw_only=True):
    """A file that delivers a secret or config to a container.

    Attributes:
        path: the absolute path in the container.
        uid, gid: the file's owner; None for the daemon's user and group, usually root.
        in_place: whether the file is mounted individually, and so must not be replaced by a rename.
        writable: whether the container may modify the file. If so, it is rewritten only when the version changes.
        is_kept: whether the container's writes are kept on disk; see `written_files`.
        signal: the signal to send to the container after the file changes; "" for none.
    """

    value: SecretOrConfigVersion
    path: str
    mode: int
    uid: int | None
    gid: int | None
    in_place: bool
    writable: bool = False
    is_kept: bool = False
    signal: str = ""


class DataMountPlan(Struct, frozen=True, kw_only=True):
    """The files, variables and mounts that deliver the secrets and configs of one container.

    Attributes:
        variables: the environment variables with secret values, which must never be written to disk.
        empty_files, folders: the absolute container paths to create. The folders include the mount points of other
            mounts, because the engine cannot create those inside a read-only folder.
    """

    files: tuple[SecretOrConfigFile, ...] = ()
    variables: Mapping[str, SecretOrConfigVersion] = {}
    mounts: tuple[Mount, ...] = ()
    empty_files: tuple[str, ...] = ()
    folders: tuple[str, ...] = ()


class DeliveredMountsAndEnv(Struct, frozen=True, kw_only=True):
    """The mounts and env file that the engine needs to give a new container its secrets and configs.

    Attributes:
        env_file: the path of the file with the secret environment variables; "" for none.
        has_references: whether strings in the container's spec refer to these variables.
    """

    mounts: tuple[Mount, ...] = ()
    env_file: str = ""
    has_references: bool = False

    def add_to_spec(self, spec: ContainerSpec) -> ContainerSpec:
        """Return a copy of `spec` with these mounts and environment variables added."""
        if self == NOTHING_DELIVERED:
            return spec
        labels = {**spec.labels, SECRET_VARIABLES: self.env_file} if self.has_references else spec.labels
        return replace(spec, mounts=(*spec.mounts, *self.mounts), env_file=self.env_file, labels=labels)


NOTHING_DELIVERED = DeliveredMountsAndEnv()


def plan_data_mounts(settings: ContainerSettings, folder: Path) -> DataMountPlan:
    """Plan how to deliver the secrets and configs of one of a replica's containers.

    `folder` is that container's own folder on the node.
    """
    files, variables = [], {}
    whole = [normalize_path(directory.mount_path) for directory in settings.data_directories]
    others = set(map(normalize_path, _list_other_mounts(settings)))
    mount_points = others.union(whole)
    mounts = {path: _make_bind_mount(folder, path) for path in whole}
    for kind, mount in list_secret_and_config_mounts(settings):
        value = SecretOrConfigVersion(kind, mount.name, mount.used_version)
        if mount.env is not None:
            variables[mount.env] = value
            continue
        path = mount.path(kind)
        around = _find_innermost_folder(path, mount_points)
        usual = next((known for known in DEFAULT_FOLDERS if path.startswith(f"{known}/")), path)
        shown = path if mount.writable else around if around and around not in others else usual
        mounts[shown] = _make_bind_mount(folder, shown, writable=mount.writable)
        files.append(
            SecretOrConfigFile(
                value=value,
                path=path,
                mode=int(mount.mode, 8),
                uid=mount.uid,
                gid=mount.gid,
                in_place=shown == path,
                writable=mount.writable,
                is_kept=kind == "config" and mount.keeps_writes,
                signal=mount.signal if mount.follows and mount.on_change == "signal" else "",
            )
        )
    empty = [f"{normalize_path(each.mount_path)}/{name}" for each in settings.data_directories for name in each.empty]
    outer = mount_points.union(mounts)
    points = sorted(path for path in others.difference(empty) if _find_innermost_folder(path, outer) in mounts)
    return DataMountPlan(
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


def _find_innermost_folder(path: str, folders: Collection[str]) -> str | None:
    """Return the innermost of `folders` that contains `path`; None if none does."""
    return next((parent for parent in map(str, PurePosixPath(path).parents) if parent in folders), None)


def _make_bind_mount(folder: Path, path: str, *, writable: bool = False) -> Mount:
    return Mount(kind="bind", source=str(path_on_node(folder, path)), target=path, read_only=not writable)


def path_on_node(folder: Path, path: str) -> Path:
    """Map an absolute path in a container to its path on the node, under the container's `folder`."""
    return folder / "files" / path.lstrip("/")
