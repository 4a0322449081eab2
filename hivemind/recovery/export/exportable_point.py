"""The interface that every kind of recovery point implements for ``hivemind backup export``."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from runtime.databases.wal_catalog import Chunk

Write = Callable[[bytes], object]


class ExportError(Exception):
    """A backup export failed. The message is meant for the user."""


class PointSummary(Struct, frozen=True, kw_only=True):
    """A summary of a recovery point, derived from the object names in its location.

    Attributes:
        name: the stack or the backup schedule that it belongs to.
        point: its ID among the recovery points with that name.
        at_s: the Unix time of its data. If `first_s` is set, any second from `first_s` to `at_s` can be restored.
        size_bytes: the number of bytes that an export reads.
    """

    name: str
    kind: str
    point: str
    at_s: float
    first_s: float | None = None
    encrypted: bool
    size_bytes: int


class FileMetadata(Struct, frozen=True):
    """The metadata that an exported file keeps. `mtime_ns` is None if the backup does not record it."""

    mode: int
    uid: int
    gid: int
    mtime_ns: int | None = None


class ArchiveGap(Struct, frozen=True):
    """A gap in a database's WAL archive, which ends at the Unix time `until_s`. `marker` is its start."""

    message: str
    until_s: float
    fails_verification: bool
    marker: Chunk | None = None


class ExportablePoint(ABC):
    """A recovery point that can be verified and exported.

    Methods raise ExportError, or OSError when writing output.

    Each method verifies the checksum at the end, so its output is valid only after it has returned.

    Attributes:
        cluster: the ID of the cluster that wrote it to a repository; "" for a volume backup.
        doubt: the reason not to choose this point by default, or "" if there is none.
        is_automatic: whether it may be chosen by default or by time. If not, only its ID or kind selects it.
        describe_alternatives: describes the points of other clusters that a selection by time could also have meant.
        warn_of_absent: takes a time, and returns warnings about recovery points between this one and that time whose
            manifest is missing.
        newer_commits: a note about archived database commits that this point does not include, or "".
        wal_gaps: the gaps in the WAL archives of the point's stack or schedule.
        salvages: whether to skip damaged files, if the format allows it.
        damaged_files: a dict whose keys are the paths of the damaged files found so far. It is always empty except for
            a stack's recovery point.
    """

    summary: PointSummary
    cluster = ""
    doubt = ""
    is_automatic = True
    describe_alternatives: Callable[[], str] | None = None
    warn_of_absent: Callable[[float], Awaitable[list[str]]] | None = None
    newer_commits = ""
    wal_gaps: Sequence[ArchiveGap] = ()
    salvages = False
    damaged_files: Mapping[str, None] = frozendict()

    @abstractmethod
    async def verify(self) -> None: ...

    @abstractmethod
    async def list_files(self, show: Callable[[str], object]) -> None:
        """Pass the path of each file to `show`."""

    @abstractmethod
    async def stream_file(self, path: str, write: Write) -> FileMetadata | None:
        """Pass the contents of the file at `path` to `write`, and return its metadata, if any."""

    @abstractmethod
    async def stream_whole_backup(self, write: Write) -> None:
        """Pass the whole backup to `write`, as one uncompressed stream."""

    @abstractmethod
    async def extract(self, destination: Path) -> list[str]:
        """Extract the whole backup to the new path `destination`, and return notes for the user.

        After an error, nothing is left behind.
        """
