"""Result types and errors for operations on volume data, on this node or through the volume gateway.

VolumeError
├── VolumeUnreachable    temporary: the volume's node or its engine does not respond
├── VolumeNotHere        the node has no data for the volume
├── VolumeUnsupported    the daemon cannot read the volume's files from where it runs
├── VolumeBusy           temporary: another operation is using the volume
├── ArchiveRefused       the archive is incomplete or damaged, or the directory was deleted while it was read
├── VolumeStorageFull    temporary: the disk of the volume's node is full
├── DumpFailed           the command that creates or loads a dump failed, or could not run
├── DatabaseFailed       PostgreSQL could not restore or convert the data
├── BackupMissing        there is no such schedule, or no backup with that name
└── BackupStoreFailed    the store for scheduled backups does not respond, or rejects the request
"""

from typing import ClassVar, Literal

from msgspec import Struct

from consensus.model.migration_record import MigrationRecords

ChangeKind = Literal["missing", "modified", "deleted"]
Compression = Literal["gzip", "zstd"]
FAILURE_MARK = b"\0hivemind-failure\0"
"""Marks the error message that the API appends to an aborted archive download. The HTTP status was already sent."""


class VolumeContents(Struct, frozen=True):
    """The size of a volume's data. `size_bytes` sums the regular files; `files` counts all but directories."""

    size_bytes: int
    files: int


class ArrivedData(VolumeContents, frozen=True, omit_defaults=True):
    """The result of restoring, copying or moving a volume's data.

    `engine_name` is the new copy that holds the data, which the cluster must record. It is "" if the data replaced the
    contents of the live copy, as happens below feature level 4 and on nodes of version 0.4. `migrations` are the
    records that a restored archive came with.
    """

    engine_name: str = ""
    migrations: MigrationRecords = ()


class LoadedDump(VolumeContents, frozen=True, omit_defaults=True):
    """The result of restoring a dump. `remark` says what happened to the previous data, among other notices."""

    remark: str = ""


class UnreplicatedChange(Struct, frozen=True):
    """A change to a file, link or empty directory that was not replicated before a failover.

    Attributes:
        path: relative to the volume's root. Names need not be UTF-8.
        is_internal: whether the file belongs to a database or is a lock, and so must not be recovered on its own.
    """

    path: bytes
    kind: ChangeKind
    size: int
    modified_s: float
    is_internal: bool = False

    @property
    def is_recoverable(self) -> bool:
        return self.kind == "missing" and not self.is_internal


class VolumeError(Exception):
    """Base class of volume errors. The message is for the user; `code` identifies the type to the calling node."""

    code: ClassVar[str] = "error"


class VolumeUnreachable(VolumeError):
    code: ClassVar[str] = "unreachable"


class VolumeNotHere(VolumeError):
    code: ClassVar[str] = "not_here"


class VolumeUnsupported(VolumeError):
    code: ClassVar[str] = "unsupported"


class VolumeBusy(VolumeError):
    code: ClassVar[str] = "busy"


class VolumeNotRecorded(VolumeUnreachable, VolumeBusy):
    """No leader has responded to a command about the volume. Other nodes receive this as `VolumeUnreachable`."""


class ArchiveRefused(VolumeError):
    code: ClassVar[str] = "archive"


class VolumeStorageFull(VolumeError):
    code: ClassVar[str] = "full"


class DumpFailed(VolumeError):
    code: ClassVar[str] = "dump"


class DatabaseFailed(VolumeError):
    code: ClassVar[str] = "database"


class BackupMissing(VolumeError):
    code: ClassVar[str] = "no_backup"


class BackupStoreFailed(VolumeError):
    code: ClassVar[str] = "store"


class PathMissing(VolumeError):
    code: ClassVar[str] = "no_file"


class PathRefused(VolumeError):
    code: ClassVar[str] = "path"


VOLUME_ERROR_TYPES = (
    PathMissing,
    PathRefused,
    VolumeUnreachable,
    VolumeNotHere,
    VolumeUnsupported,
    VolumeBusy,
    ArchiveRefused,
    VolumeStorageFull,
    DumpFailed,
    DatabaseFailed,
    BackupMissing,
    BackupStoreFailed,
)
