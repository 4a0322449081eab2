"""Container mount specs: volumes, host paths, scratch directories, secrets and configs."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated, Literal, Protocol

from msgspec import Meta, Struct
from msgspec.structs import replace

from consensus.model.namespace import Name, Reference, strip_namespace
from consensus.model.sizes_and_durations import Memory, catch_parse_problems, memory_bytes
from consensus.model.volume_group import PolicyRequest

AbsolutePath = Annotated[str, Meta(pattern=r"^/", max_length=4096)]
_MAX_PER_REPLICA_NAME_LENGTH = 56
"""The maximum name length of a per-replica volume, which leaves space for a suffix such as ``-100000``."""
_SYSTEM_PATHS = ("/dev/", "/proc/", "/run/", "/sys/", "/var/run/")
Id = Annotated[int, Meta(ge=0, le=2**32 - 2)]
"""A numeric user or group id."""

DataKind = Literal["secret", "config"]
SECRETS_FOLDER = "/run/secrets/"


class VolumeMount(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A volume mounted in a container.

    Attributes:
        name: the volume, which is created if missing.
        mount_path: the path in the container.
        read_only: mounts it read-only.
        shared: allows concurrent writers, including a replica and its successor; by default true with several replicas.
        sub_path: mounts only this directory or file of the volume.
        per_replica: gives each replica its own persistent volume: replica 2 mounts ``data`` as ``data-2``.
        no_copy: leaves an empty volume empty, instead of copying the image's files into it.
        policy: with `per_replica`, the replication settings of new volumes.
    """

    name: Reference
    mount_path: Annotated[str, Meta(pattern=r"^/", max_length=4096)]
    read_only: bool = False
    shared: bool | None = None
    sub_path: Annotated[str, Meta(min_length=1, max_length=4096)] | None = None
    per_replica: bool = False
    no_copy: bool = False
    policy: PolicyRequest | None = None

    def resolve_for_replica(self, slot: int) -> VolumeMount:
        """Return the mount for replica number `slot`, with a per-replica volume resolved to its actual name.

        A per-replica volume allows a single writer unless `shared` is set.
        """
        if not self.per_replica:
            return self
        shared = False if self.shared is None else self.shared
        return replace(self, name=f"{self.name}-{slot}", shared=shared, per_replica=False, policy=None)

    def may_refer_to(self, volume: str) -> bool:
        """Return whether this mount can refer to `volume`, either directly or as a per-replica volume."""
        return self.name == volume or (self.per_replica and volume.startswith(f"{self.name}-"))


class BindMount(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A bind mount of a host path, which must exist on the node.

    Attributes:
        host_path: the path on the node.
        mount_path: the path in the container.
        read_only: mounts the path read-only.
        shared: allows concurrent writers, as for a volume.
    """

    host_path: AbsolutePath
    mount_path: AbsolutePath
    read_only: bool = False
    shared: bool | None = None

    @property
    def may_hold_corruptible_data(self) -> bool:
        """Whether the host path may hold data that concurrent writers could corrupt.

        False for the system directories with sockets, devices and kernel parameters, which are meant to be shared.
        """
        return not normalize_path(self.host_path).startswith(_SYSTEM_PATHS)


class ScratchMount(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """An empty directory that is deleted with the replica.

    Attributes:
        mount_path: in the container.
        name: shares the directory among the replica's containers that use this name.
        memory: uses a tmpfs, which is emptied when its containers stop.
        size: the tmpfs size limit.
        executable: allows running programs from an unnamed tmpfs. Other scratch directories always do.
        mode: the octal permissions of an unnamed tmpfs; by default ``1777``.
        uid, gid: the owner and group; by default root.
    """

    mount_path: AbsolutePath
    name: Name | None = None
    memory: bool = False
    size: Memory | None = None
    executable: bool = False
    mode: Annotated[str, Meta(pattern=r"^0?[0-7]{1,4}$")] | None = None
    uid: Id | None = None
    gid: Id | None = None

    def list_permission_fields(self) -> list[str]:
        """Return the names of the fields among `mode`, `uid` and `gid` that are set."""
        return [name for name in ("mode", "uid", "gid") if getattr(self, name) is not None]


class DataMount(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A secret or config, provided to a container as a file or an environment variable.

    Attributes:
        name: the name of the secret or config.
        version: pins a version; by default the newest at deploy time.
        target: the path of the file; by default ``/run/secrets/NAME`` for a secret and ``/NAME`` for a config.
        env: sets this variable instead of creating a file.
        mode: the file's octal permissions.
        uid, gid: the file's owner and group; by default root.
        writable: gives each replica its own writable copy. A config's copy is kept on its node. That of a secret, or
            with `on_change` ``write`` or ``signal``, is lost with a new replica, a reboot or a new version.
        on_change: the effect of a new version, unless `version` is set: ``roll`` replaces the replicas, ``write``
            replaces the file, ``signal`` also sends `signal`, and ``none`` waits for the next deploy.
        signal: the signal to send with `on_change: signal`.
        pinned: the version chosen at deploy time if `version` is not set. Only the cluster sets this field.
        skipped: the version that a rollback moved away from. The rollback also sets `version`, which applies until a
            version newer than `skipped` exists.
    """

    name: Reference
    version: Annotated[int, Meta(ge=1)] | None = None
    target: Annotated[str, Meta(min_length=1, max_length=4096)] | None = None
    env: Annotated[str, Meta(min_length=1, max_length=512)] | None = None
    mode: Annotated[str, Meta(pattern=r"^0?[0-7]{3}$")] = "0444"
    uid: Id | None = None
    gid: Id | None = None
    on_change: Literal["roll", "signal", "write", "none"] = "roll"
    signal: str = "SIGHUP"
    pinned: int = 0
    writable: bool = False
    skipped: int = 0

    @property
    def used_version(self) -> int:
        """The version that containers receive, or 0 if none has been chosen yet."""
        return self.version or self.pinned

    @property
    def has_fixed_version(self) -> bool:
        """Whether the user pinned `version` explicitly, so that newer versions are ignored."""
        return self.version is not None and not self.skipped

    @property
    def unpinned(self) -> DataMount:
        """The mount without the version that a deploy or a rollback has chosen."""
        return replace(self, pinned=0, skipped=0, version=self.version if self.has_fixed_version else None)

    @property
    def follows(self) -> bool:
        """Whether new versions are delivered to running containers without replacing the containers."""
        return self.version is None and self.on_change in ("signal", "write")

    @property
    def keeps_writes(self) -> bool:
        """Whether a replica's copy of this config outlives the replica. Secrets are never written to disk."""
        return self.writable and not self.follows

    def path(self, kind: DataKind) -> str:
        """Return the absolute path of the file in the container."""
        target = self.target or strip_namespace(self.name)
        folder = SECRETS_FOLDER if kind == "secret" else "/"
        return target if target.startswith("/") else folder + target


class DataDirectory(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A read-only directory that contains only the secrets and configs whose targets lie inside it.

    The image's own files at that path are hidden.

    Attributes:
        mount_path: in the container.
        empty: relative paths of empty files, or with a trailing slash of empty directories.
    """

    mount_path: AbsolutePath
    empty: list[Annotated[str, Meta(min_length=1, max_length=4096)]] = []


class HasMounts(Protocol):
    """The mount fields shared by a replica's main container and a `SideContainer`."""

    @property
    def volumes(self) -> Sequence[VolumeMount]: ...

    @property
    def binds(self) -> Sequence[BindMount]: ...

    @property
    def scratch(self) -> Sequence[ScratchMount]: ...

    @property
    def anonymous_volumes(self) -> Sequence[str]: ...

    @property
    def data_directories(self) -> Sequence[DataDirectory]: ...


def mount_paths(container: HasMounts) -> Iterator[tuple[str, str]]:
    """Yield (field path, path in the container) for each of a container's mounts."""
    yield from ((f"volumes[{i}]", mount.mount_path) for i, mount in enumerate(container.volumes))
    yield from ((f"binds[{i}]", mount.mount_path) for i, mount in enumerate(container.binds))
    yield from ((f"scratch[{i}]", mount.mount_path) for i, mount in enumerate(container.scratch))
    yield from ((f"anonymous_volumes[{i}]", path) for i, path in enumerate(container.anonymous_volumes))
    yield from ((f"data_directories[{i}]", each.mount_path) for i, each in enumerate(container.data_directories))


def mount_problems(container: HasMounts) -> Iterator[tuple[str, str]]:
    """Yield (field path, message) for each error in a container's mounts."""
    taken: set[str] = set()
    for where, path in mount_paths(container):
        field = where if where.startswith("anonymous_volumes") else f"{where}.mount_path"
        yield from _path_problems(field, path)
        if normalize_path(path) in taken:
            yield field, f"{path} is mounted twice"
        taken.add(normalize_path(path))
    for i, volume in enumerate(container.volumes):
        yield from _volume_problems(f"volumes[{i}]", volume)
    for i, bind in enumerate(container.binds):
        yield from _path_problems(f"binds[{i}].host_path", bind.host_path, root=True)
    for i, directory in enumerate(container.data_directories):
        for j, path in enumerate(directory.empty):
            if "\0" in path or not {"", ".", ".."}.isdisjoint(path.removesuffix("/").split("/")):
                yield f"data_directories[{i}].empty[{j}]", f"expected a relative path without '..', got {path!r}"
    for i, scratch in enumerate(container.scratch):
        if scratch.size is not None:
            yield from catch_parse_problems(f"scratch[{i}].size", memory_bytes, scratch.size)
            if not scratch.memory:
                yield f"scratch[{i}].size", "expected memory: true, too: a directory on disk has no limit"
        if not scratch.memory or scratch.name is not None:
            for name in scratch.list_permission_fields():
                yield f"scratch[{i}].{name}", "expected memory: true, too, and no name"


def _volume_problems(where: str, mount: VolumeMount) -> Iterator[tuple[str, str]]:
    path = mount.sub_path
    if path is not None and (path.startswith("/") or "\0" in path or not {".", ".."}.isdisjoint(path.split("/"))):
        yield f"{where}.sub_path", f"expected a relative path without '..', got {path!r}"
    if mount.policy is not None:
        if not mount.per_replica:
            yield f"{where}.policy", "expected per_replica: true, too: `volume update` changes other volumes"
        for field, message in mount.policy.problems():
            yield f"{where}.policy.{field}", message
    if mount.per_replica and len(strip_namespace(mount.name)) > _MAX_PER_REPLICA_NAME_LENGTH:
        yield (
            f"{where}.name",
            f"expected {_MAX_PER_REPLICA_NAME_LENGTH} characters at most with per_replica, got {mount.name!r}",
        )


def find_shared_scratch_problems(containers: Iterable[tuple[str, HasMounts]]) -> Iterator[tuple[str, str]]:
    """Yield an error for each shared scratch directory that a replica's containers configure differently.

    `containers` holds pairs of a field path prefix, such as ``sidecars[0].``, and a container.
    """
    first: dict[str, tuple[str, ScratchMount]] = {}
    for prefix, container in containers:
        for i, mount in enumerate(container.scratch):
            if mount.name is None:
                continue
            where, other = first.setdefault(mount.name, (f"{prefix}scratch[{i}]", mount))
            if (mount.memory, mount.size) != (other.memory, other.size):
                yield (
                    f"{prefix}scratch[{i}]",
                    f"expected the same memory and size as {where}, which is the same directory",
                )


def normalize_path(path: str) -> str:
    """Normalize an absolute path by removing empty and ``.`` components: ``/a//b/`` becomes ``/a/b``."""
    return "/" + "/".join(part for part in path.split("/") if part not in ("", "."))


def _path_problems(where: str, path: str, *, root: bool = False) -> Iterator[tuple[str, str]]:
    if ".." in path.split("/") or "\0" in path:
        yield where, f"expected an absolute path without '..', got {path!r}"
    elif not root and normalize_path(path) == "/":
        yield where, f"expected a path below /, got {path!r}"
