"""The data of a local volume, as the gateway fetches and changes it on any node.

VolumeError
├── VolumeUnreachable    temporary: the volume's node, or its engine, does not answer
├── VolumeNotHere        the node has no data of the volume
├── VolumeUnsupported    the daemon cannot read the volume's files from where it runs
├── VolumeBusy           temporary: another operation uses the volume
├── ArchiveRefused       the archive is incomplete or damaged, or the directory was deleted while it was read
├── VolumeStorageFull    temporary: the disk of the volume's node has no room
├── DumpFailed           the command that makes or loads a dump has failed, or could not run
├── DatabaseFailed       PostgreSQL could not restore or convert the data
├── BackupMissing        there is no such schedule, or no backup of that name
└── BackupStoreFailed    the store of scheduled backups does not answer, or refuses
"""

from __future__ import annotations

from typing import ClassVar, Literal

from msgspec import Struct

Compression = Literal["gzip", "zstd"]
FAILURE_MARK = b"\0hivemind-failure\0"
"""Precedes the error at the end of an archive that the API breaks off. HTTP has no other place for it by then."""


class VolumeContents(Struct, frozen=True):
    """`size_bytes` counts the bytes of regular files; `files` counts everything but directories."""

    size_bytes: int
    files: int


class ArrivedData(VolumeContents, frozen=True, omit_defaults=True):
    """The contents after a restore, a copy or a move.

    `engine_name` is the new copy that has them, which the cluster must record. It is "" if they have replaced those of
    the live copy, as they do below feature level 4 and on nodes of version 0.4.
    """

    engine_name: str = ""


class LoadedDump(VolumeContents, frozen=True, omit_defaults=True):
    """A restored dump. `remark` says what has become of the data before, and what else the user should know."""

    remark: str = ""


class StoredBackup(Struct, frozen=True, omit_defaults=True):
    """An archive or a dump that a backup schedule made and that is still in its store.

    `earlier_bytes`: for an incremental backup, the size of the earlier data of its chain. Older versions leave it out.
    """

    name: str
    size_bytes: int
    earlier_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        """How much a restore reads."""
        return self.size_bytes + self.earlier_bytes


class VolumeError(Exception):
    """Base; the text is for the user, the code for the node that asked."""

    code: ClassVar[str] = "error"


class VolumeUnreachable(VolumeError):
    code: ClassVar[str] = "unreachable"


class VolumeNotHere(VolumeError):
    code: ClassVar[str] = "not_here"


class VolumeUnsupported(VolumeError):
    code: ClassVar[str] = "unsupported"


class VolumeBusy(VolumeError):
    code: ClassVar[str] = "busy"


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


KINDS = (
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
