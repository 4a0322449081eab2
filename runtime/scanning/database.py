"""The vulnerability database on this node."""

from __future__ import annotations

import os
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct

from runtime.scanning.messages import ImageNotScanned, ScannerMissing
from runtime.scanning.trivy import DATABASE, Trivy

log = structlog.get_logger()

OFF = "off"
DOWNLOAD_TIMEOUT_S = 600.0
RETRY_S = 3600.0
"""After a failed download, while the old database serves."""
RETRY_WITHOUT_S = 10.0
OLD_DAYS = 3
"""Publishers make a new database several times a day."""
_FILES = ("trivy.db", "metadata.json")


class _Metadata(Struct, frozen=True, rename="pascal"):
    updated_at: datetime
    next_update: datetime


class VulnerabilityDatabase:
    """Keeps Trivy's database of vulnerabilities up to date.

    Args:
        repository: where Trivy downloads the database; None: where it does by default. OFF: the operator copies
            `trivy.db` and `metadata.json` to `folder`.
    """

    def __init__(self, trivy: Trivy, repository: str | None, *, now_s: Callable[[], float]) -> None:
        self.folder = trivy.folder / DATABASE
        self._trivy = trivy
        self._repository = repository
        self._now_s = now_s
        self._tried_at_s = 0.0
        self._problem = ""
        self._one_at_a_time = trio.Lock()

    @property
    def updated_at_s(self) -> float | None:
        """When the publisher made the database; None if there is none."""
        metadata = self._metadata()
        return None if metadata is None else metadata.updated_at.timestamp()

    @property
    def warning(self) -> str:
        """Why the results may be incomplete; "" if the database is recent."""
        updated_at_s = self.updated_at_s
        days = 0 if updated_at_s is None else int((self._now_s() - updated_at_s) // 86400)
        if days < OLD_DAYS:
            return ""
        reason = f": {self._problem}" if self._problem else ""
        return f"the vulnerability database is {days} days old{reason}"

    async def ensure(self) -> float:
        """Update the database if it is due, and return when it was made.

        Raises ScannerMissing if there is no database and none can be downloaded.
        """
        async with self._one_at_a_time:
            if self._is_due():
                await self._update()
        updated_at_s = self.updated_at_s
        if updated_at_s is None:
            raise ScannerMissing(self._missing)
        return updated_at_s

    @property
    def obstacle(self) -> str:
        """Why there is no database and will be none; "" if there is one, or if it can be downloaded."""
        return self._missing if self._repository == OFF and self.updated_at_s is None else ""

    @property
    def _missing(self) -> str:
        reason = f": {self._problem}" if self._problem else ""
        return (
            f"there is no vulnerability database{reason}; name a mirror with --trivy-db-repository, or copy"
            f" {' and '.join(_FILES)} to {self.folder}"
        )

    def _is_due(self) -> bool:
        if self._repository == OFF:
            return False
        metadata = self._metadata()
        if metadata is not None and self._now_s() < metadata.next_update.timestamp():
            return False
        return self._now_s() - self._tried_at_s >= (RETRY_WITHOUT_S if metadata is None else RETRY_S)

    async def _update(self) -> None:
        self._problem = ""
        try:
            async with self._trivy.workplace() as place:
                await self._trivy.download(place, self._repository, timeout_s=DOWNLOAD_TIMEOUT_S)
                await trio.to_thread.run_sync(self._take, place / DATABASE)
        except (ImageNotScanned, OSError) as error:
            self._tried_at_s = self._now_s()
            self._problem = str(error)
            log.warning("vulnerability_database_not_updated", reason=self._problem)

    def _take(self, source: Path) -> None:
        self.folder.mkdir(mode=0o755, exist_ok=True)
        for name in _FILES:
            if os.geteuid() == 0:
                os.chown(source / name, 0, 0)
            (source / name).chmod(0o644)
            (source / name).replace(self.folder / name)

    def _metadata(self) -> _Metadata | None:
        if not (self.folder / _FILES[0]).exists():
            return None
        try:
            return msgspec.json.decode((self.folder / _FILES[1]).read_bytes(), type=_Metadata)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.MsgspecError) as error:
            log.warning("vulnerability_database_not_readable", folder=str(self.folder), reason=str(error))
            return None
