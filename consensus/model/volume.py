"""Named volumes. A volume's type determines where its data is stored.

local       a container engine volume on one node (`node_id`), created when the first task that mounts it is placed
hostpath    a directory on the node's host
nfs         a directory that an NFS server exports
network     a directory that a server exports with another network file system
ephemeral   the container's memory; the data is lost when the container ends
folder      read-only files that the cluster stores as an image, and that each node unpacks for its containers
"""

from collections.abc import Iterator
from typing import Literal

from msgspec import Struct, field
from msgspec.structs import replace

from consensus.model.image_and_env_validation import HIDDEN
from consensus.model.migration_record import MigrationRecords
from consensus.model.moment import Moment
from consensus.model.mount_passwords import hide_passwords
from consensus.model.mount_source import MountSource, Separation
from consensus.model.namespace import DEFAULT, strip_namespace
from consensus.model.sizes_and_durations import Memory, memory_bytes

TYPES = ("local", "hostpath", "nfs", "network", "ephemeral", "folder")
FOLDER_IMAGES = "hivemind-folders/"
BEFORE_UPDATE = "hivemind.before-update"
"""The label that marks an automatic snapshot and names its app. Users cannot set it on their own snapshots."""
_USED_BY = {
    "size": ("local", "ephemeral"),
    "node_id": ("local", "hostpath"),
    "path": ("hostpath", "nfs", "network"),
    "server": ("nfs", "network"),
    "filesystem": ("network",),
    "mount_options": ("nfs", "network"),
}
_NEEDED_BY = {"path": ("hostpath", "nfs", "network"), "server": ("nfs", "network"), "filesystem": ("network",)}
COMPOSE_NAME_LABEL = "hivemind.compose-name"
"""The label on a stack's volume that holds the name it would have under docker compose."""


class ServerAccess(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The credentials and restrictions for mounting a network volume.

    Attributes:
        options_sealed: the mount options including passwords, encrypted with the cluster's member key. If set, the
            passwords in the volume's `mount_options` are redacted.
        guarded: whether the server was named by a user without node-level privileges. Nodes then resolve the server's
            name themselves, and refuse node addresses and link-local addresses.
    """

    options_sealed: bytes | None = None
    guarded: bool = False


class Volume(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A volume's stored state.

    Attributes:
        size: the quota of a local volume, or the tmpfs size of an ephemeral volume.
        without_quota: whether to refuse a local volume with a `size`, or only warn, if the node's file system does not
            support quotas.
        cloned_from: the volume whose data was copied.
        snapshot: whether the volume is a read-only copy of `cloned_from`.
        restored_line: the ID of the data (`LiveCopy.line`) that the last restore or rollback put in place. Backups of
            replaced data are normally flagged, because the volume may be empty by accident. Backups of this data are
            not, because a user chose it.
        migrations: the versions of the stack's migrations that have started on the data.
        sources: the mounted sources whose home it is. Empty for a named volume, and None if that is not recorded, as
            for a volume that an earlier version has created.
        separations: the sources that a user has decided to keep apart from this data.
        created_index: see `Moment`.
    """

    name: str
    namespace: str = DEFAULT
    type: str = "local"
    size: Memory | None = None
    labels: dict[str, str] = field(default_factory=dict)
    created_at_s: float
    node_id: str | None = None
    path: str | None = None
    server: str | None = None
    filesystem: str | None = None
    mount_options: str | None = None
    without_quota: Literal["warn", "refuse"] = "warn"
    cloned_from: str | None = None
    snapshot: bool = False
    access: ServerAccess | None = None
    restored_line: str = ""
    migrations: MigrationRecords = ()
    sources: tuple[MountSource, ...] | None = None
    separations: tuple[Separation, ...] = ()
    created_index: int = 0

    @property
    def mount_options_sealed(self) -> bytes | None:
        return None if self.access is None else self.access.options_sealed

    @property
    def is_guarded(self) -> bool:
        return self.access is not None and self.access.guarded

    @property
    def has_password_to_encrypt(self) -> bool:
        """Whether `mount_options` contains a plaintext password that can be encrypted.

        A password that contains a comma cannot be. Docker treats the text after the comma as another option, so option
        validation must still be able to see it.
        """
        options = self.mount_options or ""
        return self.mount_options_sealed is None and ",," not in options and hide_passwords(options) != options

    def with_sealed_options(self, sealed: bytes) -> Volume:
        """Return the volume with its passwords redacted. `sealed` is the encrypted original `mount_options`."""
        access = ServerAccess(options_sealed=sealed, guarded=self.is_guarded)
        return replace(self, mount_options=hide_passwords(self.mount_options or ""), access=access)

    @property
    def is_bound(self) -> bool:
        """Whether the data is on one node, so that tasks that mount the volume must run there."""
        return self.type == "local" or (self.type == "hostpath" and self.node_id is not None)

    @property
    def is_per_node(self) -> bool:
        """Whether the volume is a host directory that exists separately on each node."""
        return self.type == "hostpath" and self.node_id is None

    @property
    def is_remote(self) -> bool:
        """Whether all nodes see the same data."""
        return self.type in ("nfs", "network")

    @property
    def is_disguised_bind_mount(self) -> bool:
        """Whether the volume names a server, but its options make the kernel mount a local directory instead."""
        options = (self.mount_options or "").split(",")
        return self.is_remote and ("bind" in options or "rbind" in options or self.filesystem == "overlay")

    @property
    def is_writable_by_several(self) -> bool:
        """Whether two containers can write to the same data. Ephemeral volumes belong to one container each."""
        return not self.is_read_only and self.type != "ephemeral"

    @property
    def is_read_only(self) -> bool:
        return self.snapshot or self.type == "folder"

    @property
    def image(self) -> str:
        """The name of the image that holds the files of a `folder` volume."""
        return f"{FOLDER_IMAGES}{strip_namespace(self.name)}:latest"

    @property
    def is_automatic_snapshot(self) -> bool:
        """Whether this snapshot was taken automatically before an update. It counts toward quotas only while in use."""
        return self.snapshot and BEFORE_UPDATE in self.labels

    def is_snapshot_of(self, name: str) -> bool:
        return self.snapshot and self.cloned_from == name

    @property
    def size_bytes(self) -> int | None:
        return None if self.size is None else memory_bytes(self.size)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        if self.type not in TYPES:
            yield "type", f"expected one of {', '.join(TYPES)}, got {self.type!r}"
            return
        for name, types in _USED_BY.items():
            given = getattr(self, name)
            public = "node" if name == "node_id" else name
            if given is not None and self.type not in types:
                yield public, f"only volumes of type {' or '.join(types)} have it, and this one is of type {self.type}"
            if given is None and self.type in _NEEDED_BY.get(name, ()):
                yield public, f"required for type {self.type}, but missing"
        if self.size is not None:
            try:
                memory_bytes(self.size)
            except ValueError as error:
                yield "size", str(error)
        if self.path is not None and (not self.path.startswith("/") or ".." in self.path.split("/")):
            yield "path", f"expected an absolute path without '..', got {self.path!r}"
        for name in ("server", "filesystem", "mount_options"):
            text = getattr(self, name)
            if text is not None and (not text or any(c.isspace() or c == "\0" for c in text)):
                yield name, f"expected text without spaces, got {hide_passwords(text)!r}"
        if HIDDEN in (self.mount_options or "") and self.mount_options_sealed is None:
            yield "mount_options", f"expected the password, got {HIDDEN}"

    @property
    def creation(self) -> Moment:
        return Moment(self.created_at_s, self.created_index)
