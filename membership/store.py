"""Persists the local member's SWIM incarnation number across restarts.

If a member restarted with an incarnation that it had used before, the other members would still consider it suspect or
dead, and would ignore its new metadata, until it had refuted that claim.
"""

import os
from pathlib import Path
from typing import Protocol

import structlog
import trio

from membership.errors import MembershipError

log = structlog.get_logger()


class IncarnationStore(Protocol):
    """Stores the highest incarnation number that may have been used.

    It is called at startup, and then about once per hundred refutations or metadata changes.
    """

    def load(self) -> int:
        """Return the stored number, or 0 on the very first start."""
        ...

    async def save(self, upto: int) -> None:
        """Store the number durably before returning. Must not block the event loop."""
        ...


class IncarnationSaver:
    """Background task that saves the highest reserved incarnation number."""

    def __init__(self, store: IncarnationStore) -> None:
        self._store = store
        self._wanted = 0
        self._saved = 0
        self._changed = trio.Event()

    def reserve(self, upto: int) -> None:
        """Schedule `upto` to be saved."""
        self._wanted = upto
        self._changed.set()

    async def flush(self) -> None:
        """Save the latest reservation now.

        A disk error is only logged: the member can keep running, and at worst has to refute old claims after its next
        start.
        """
        upto = self._wanted
        if upto != self._saved:
            try:
                await self._store.save(upto)
            except OSError as error:
                log.error("incarnation_not_saved", incarnation=upto, reason=str(error))
            self._saved = upto

    async def run(self) -> None:
        """Save each new reservation until cancelled."""
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            await self.flush()


class MemoryIncarnationStore:
    """Stores the number in memory, for simulations and tests."""

    def __init__(self, incarnation: int = 0) -> None:
        self._incarnation = incarnation

    def load(self) -> int:
        """See `IncarnationStore`."""
        return self._incarnation

    async def save(self, upto: int) -> None:
        """See `IncarnationStore`."""
        await trio.lowlevel.checkpoint()
        self._incarnation = upto


class FileIncarnationStore:
    """Stores a decimal number in a file, which is replaced atomically and durably."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def load(self) -> int:
        """Return the stored number, or 0 if the file does not exist.

        Raises `MembershipError` if the file holds no valid number, because other members would ignore incarnations that
        restart at 0.
        """
        try:
            text = self._path.read_text(encoding="ascii")
        except FileNotFoundError:
            return 0
        except UnicodeDecodeError as error:
            raise MembershipError(f"{self._path} holds no incarnation") from error
        if not text.strip().isdecimal():
            raise MembershipError(f"{self._path} holds no incarnation: {text[:40]!r}")
        return int(text)

    async def save(self, upto: int) -> None:
        """Save the number durably. Raises `OSError`."""
        await trio.to_thread.run_sync(self._save, upto)

    def _save(self, upto: int) -> None:
        fresh = self._path.with_name(self._path.name + ".new")
        with open(fresh, "w", encoding="ascii") as file:
            file.write(f"{upto}\n")
            file.flush()
            os.fsync(file.fileno())
        os.replace(fresh, self._path)
        directory = os.open(self._path.parent, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
