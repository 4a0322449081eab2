"""What every kind of recovery point can do."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from types import MappingProxyType

from msgspec import Struct

Write = Callable[[bytes], object]


class ExportError(Exception):
    """The message is for the user."""


class Summary(Struct, frozen=True, kw_only=True):
    """What the names in a location say of a recovery point.

    Attributes:
        name: of what was backed up; a stack or a schedule.
        point: tells it from the others of that name.
        at_s: the Unix time of its data. With `first_s`, it restores each second from that one on.
        size_bytes: how much an export reads.
    """

    name: str
    kind: str
    point: str
    at_s: float
    first_s: float | None = None
    encrypted: bool
    size_bytes: int


class FileFacts(Struct, frozen=True):
    """What an exported file keeps. `mtime_ns` is None if the backup has no time for it."""

    mode: int
    uid: int
    gid: int
    mtime_ns: int | None = None


class Point(ABC):
    """A recovery point. Methods raise ExportError, and OSError for their output.

    Each one reads to the checksum, so what it has passed on is good only once it has returned. `doubt` says why it
    should not be chosen by default. Unless it `is_automatic`, it is chosen only by its id or kind.

    Attributes:
        describe_alternatives: names the points of other clusters that a selection by time could have meant.
        warn_of_absent: returns a warning if a newer point, up to the given time, has no manifest.
        newer_commits: a note about archived database commits that this point lacks, or "".
        salvages: whether to pass over the files that are damaged, where the format allows that.
        damaged_files: the paths of those that were found, as keys. Only a stack has any.
    """

    summary: Summary
    doubt = ""
    is_automatic = True
    describe_alternatives: Callable[[], str] | None = None
    warn_of_absent: Callable[[float], Awaitable[list[str]]] | None = None
    newer_commits = ""
    salvages = False
    damaged_files: Mapping[str, None] = MappingProxyType({})

    @abstractmethod
    async def verify(self) -> None: ...

    @abstractmethod
    async def list_files(self, show: Callable[[str], object]) -> None:
        """Pass the path of each file to `show`."""

    @abstractmethod
    async def copy_file(self, path: str, write: Write) -> FileFacts | None:
        """Pass the contents of one of those files to `write`, and return its metadata if it has any."""

    @abstractmethod
    async def copy_all(self, write: Write) -> None:
        """Pass everything to `write`, as one uncompressed stream."""

    @abstractmethod
    async def extract(self, destination: Path) -> list[str]:
        """Create `destination` with everything, or nothing after an error. Returns remarks for the user."""
