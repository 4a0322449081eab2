"""Trivy's databases on this node: the vulnerabilities, and the index that identifies Java archives."""

import os
import re
import shutil
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct

from runtime.container_access import ImageNotScanned, ScannerMissing
from runtime.scanning.trivy import Trivy
from runtime.scanning.trivy_cache_dir import JAVA, METADATA, MIN_FREE_BYTES, VULNERABILITIES, DatabaseKind

log = structlog.get_logger()

OFF = "off"
RETRY_S = 3600.0
"""Minimum interval between downloads while an old database is still usable. A lagging mirror serves a database that is
already due for an update.
"""
STALE_AFTER_DAYS = 3
"""Age at which the vulnerability database triggers a warning. New versions are published several times a day."""


class _Metadata(Struct, frozen=True, rename="pascal"):
    updated_at: datetime
    next_update: datetime


class _Database:
    """Keeps one of Trivy's databases up to date.

    Args:
        repository: where Trivy downloads the database. None selects Trivy's default. OFF disables downloads, and the
            operator copies the database's two files to `folder`.
    """

    _kind: DatabaseKind
    _title: str
    _timeout_s: float
    _retry_s = RETRY_S
    _retry_without_s: float
    _needed_bytes = 0

    def __init__(self, trivy: Trivy, repository: str | None, *, now_s: Callable[[], float]) -> None:
        self.folder = trivy.folder / self._kind.name
        self._trivy = trivy
        self._repository = repository
        self._now_s = now_s
        self._tried_at_s = 0.0
        self._problem = ""
        self._one_at_a_time = trio.Lock()

    @property
    def updated_at_s(self) -> float | None:
        """When the database was published, or None if it is missing."""
        metadata = self._read_metadata()
        return None if metadata is None else metadata.updated_at.timestamp()

    async def download_if_due(self) -> float | None:
        """Download the database if it is due, and return `updated_at_s`."""
        async with self._one_at_a_time:
            if self._is_download_due():
                await self._download()
        return self.updated_at_s

    @property
    def _missing_message(self) -> str:
        reason = f": {self._problem}" if self._problem else ""
        return (
            f"there is no {self._title}{reason}; name a mirror with --trivy-{self._kind.name}-repository, or copy"
            f" {self._kind.file} and {METADATA} to {self.folder}"
        )

    def _is_download_due(self) -> bool:
        if self._repository == OFF:
            return False
        metadata = self._read_metadata()
        if metadata is not None and self._now_s() < metadata.next_update.timestamp():
            return False
        return self._now_s() - self._tried_at_s >= (self._retry_without_s if metadata is None else self._retry_s)

    async def _download(self) -> None:
        self._problem = ""
        try:
            async with self._trivy.open_work_directory() as place:
                if (await trio.to_thread.run_sync(shutil.disk_usage, place)).free < self._needed_bytes:
                    raise OSError(f"its download needs {self._needed_bytes >> 30} GiB of free disk space")
                await self._trivy.download_database(place, self._kind, self._repository, timeout_s=self._timeout_s)
                await trio.to_thread.run_sync(self._install, place / self._kind.name)
        except (ImageNotScanned, OSError) as error:
            self._problem = str(error)
            log.warning(f"{self._log_event_prefix}_not_updated", reason=self._problem)
        self._tried_at_s = self._now_s()

    @property
    def _log_event_prefix(self) -> str:
        return self._title.lower().replace(" ", "_")

    def _install(self, source: Path) -> None:
        self.folder.mkdir(mode=0o755, exist_ok=True)
        for name in (self._kind.file, METADATA):
            if os.geteuid() == 0:
                os.chown(source / name, 0, 0)
            (source / name).chmod(0o644)
            (source / name).replace(self.folder / name)

    def _read_metadata(self) -> _Metadata | None:
        if not (self.folder / self._kind.file).exists():
            return None
        try:
            return msgspec.json.decode((self.folder / METADATA).read_bytes(), type=_Metadata)
        except FileNotFoundError:
            return None
        except (OSError, msgspec.MsgspecError) as error:
            log.warning(f"{self._log_event_prefix}_not_readable", folder=str(self.folder), reason=str(error))
            return None


class VulnerabilityDatabase(_Database):
    """Trivy's database of package vulnerabilities. No scan can run without it."""

    _kind = VULNERABILITIES
    _title = "vulnerability database"
    _timeout_s = 600.0
    _retry_without_s = 10.0

    @property
    def warning(self) -> str:
        """A warning that the database is outdated, so results may be incomplete; "" if it is recent."""
        updated_at_s = self.updated_at_s
        days = 0 if updated_at_s is None else int((self._now_s() - updated_at_s) // 86400)
        if days < STALE_AFTER_DAYS:
            return ""
        reason = f": {self._problem}" if self._problem else ""
        return f"the vulnerability database is {days} days old{reason}"

    async def ensure_up_to_date(self) -> float:
        """Update the database if it is due, and return its publication time.

        Raises ScannerMissing if there is no database and none can be downloaded.
        """
        updated_at_s = await self.download_if_due()
        if updated_at_s is None:
            raise ScannerMissing(self._missing_message)
        return updated_at_s

    @property
    def unavailable_reason(self) -> str:
        """Why the database is missing and cannot be downloaded; "" if it exists or downloads are enabled."""
        return self._missing_message if self._repository == OFF and self.updated_at_s is None else ""


class JavaDatabase(_Database):
    """The Maven Central checksums that Trivy uses to identify Java archives such as Spring's and Tomcat's.

    The download was 650 MiB in 2024 and keeps growing, so it is fetched only for images that need it.
    """

    _kind = JAVA
    _title = "Java database"
    _timeout_s = 1800.0
    _retry_s = 86400.0
    _retry_without_s = 300.0
    _needed_bytes = 3 * 1024**3 + MIN_FREE_BYTES

    @property
    def warning(self) -> str:
        """Why the database is missing or could not be updated; otherwise ""."""
        if self.updated_at_s is None:
            return self._missing_message
        return f"the Java database was not updated: {self._problem}" if self._problem else ""


def derive_java_repository(repository: str | None) -> str | None:
    """Return the default repository of the Java database, given the vulnerability database's `repository`.

    Most mirrors keep the publisher's names for both. A node that uses a mirror never contacts the publisher.
    """
    if repository is None:
        return None
    mirror = re.fullmatch(r"(.+/)trivy-db(:[\w.-]+)?", repository)
    return OFF if mirror is None else f"{mirror[1]}trivy-java-db:1"
