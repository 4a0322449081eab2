"""Runs Trivy on files of this node: never on the engine's socket, and without the daemon's privileges.

Trivy parses what strangers have built. It runs as `nobody` where the daemon is root, in a directory of its own, with
limits of time and memory, and at a low priority. Only updates of the database have a network.
"""

from __future__ import annotations

import os
import re
import shutil
import sqlite3
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from runtime import oom_scores
from runtime.scanning.confinement import Confinement, nobody, offline, unprivileged
from runtime.scanning.messages import ImageNotScanned, ScannerMissing

DATABASE = "db"
MEMORY_LIMIT_KB = 8 * 1024 * 1024
"""Of address space. Trivy maps its database, which takes 1 GiB, and keeps the package files of one layer."""
_SOFT_MEMORY_LIMIT = "2GiB"
_OFFLINE = ("--skip-db-update", "--skip-java-db-update", "--offline-scan", "--cache-backend", "memory")
_HERE = "/proc/self/cwd"
"""Trivy's working directory, which it reaches so although only root may enter the daemon's data-dir."""
_PLACE = "work-"
_PROXIES = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR")
_LIMITED = 'ulimit -v "$0" && exec nice -n 5 "$@"'
_STEPS = re.compile(r"^([\w ]*(error|failed|analysis): )+")
_INSTALL = "install Trivy (https://trivy.dev) on a node, in the daemon's PATH or where its setting `trivy` says"


class Trivy:
    """Runs the scanner Trivy.

    Args:
        program: a name in PATH or a path; None: this node does not scan.
        folder: has the database in `db`.
    """

    def __init__(self, program: str | None, folder: Path) -> None:
        self.folder = folder
        self._program = program
        self._offline: Confinement | None = None

    @property
    def warning(self) -> str:
        """Why the last scan had a network; "" if it had none."""
        problem = "" if self._offline is None else self._offline.problem
        return f"Trivy could use the network of its node: {problem}" if problem else ""

    @property
    def path(self) -> str:
        """Where the program is, which may be installed while the daemon runs. Raises ScannerMissing."""
        path = None if self._program is None else shutil.which(self._program)
        if path is None:
            raise ScannerMissing(_INSTALL)
        return os.path.abspath(path)

    async def clean(self) -> None:
        """Remove what scans have left behind that a crash of the daemon ended."""

        def remove() -> None:
            for place in self.folder.glob(f"{_PLACE}*"):
                shutil.rmtree(place, ignore_errors=True)

        await trio.to_thread.run_sync(remove)

    @asynccontextmanager
    async def workplace(self) -> AsyncIterator[Path]:
        """A new directory on the node's disk, which only Trivy and the daemon can read."""

        def make() -> Path:
            self.folder.mkdir(mode=0o755, exist_ok=True)
            place = Path(tempfile.mkdtemp(prefix=_PLACE, dir=self.folder))
            if os.geteuid() == 0:
                os.chown(place, *nobody())
            return place

        place = await trio.to_thread.run_sync(make)
        try:
            yield place
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(lambda: shutil.rmtree(place, ignore_errors=True))

    async def list_packages(self, place: Path, archive: str, *, timeout_s: float) -> bytes:
        """The packages of the image in the file `archive`, in CycloneDX. Raises ScannerMissing, ImageNotScanned."""
        arguments = ("image", "--input", archive, "--format", "cyclonedx")
        return await self._report(place, arguments, timeout_s=timeout_s)

    async def match(self, place: Path, packages: bytes, *, timeout_s: float) -> bytes:
        """The report on the vulnerabilities of `packages`, in JSON. Raises ScannerMissing, ImageNotScanned."""
        await trio.Path(place / "packages.json").write_bytes(packages)
        arguments = ("sbom", "packages.json", "--scanners", "vuln", "--format", "json", "--list-all-pkgs")
        return await self._report(place, arguments, timeout_s=timeout_s)

    async def download(self, place: Path, repository: str | None, *, timeout_s: float) -> None:
        """Download the vulnerability database to `db` in `place`. Raises ScannerMissing, ImageNotScanned."""
        where = () if repository is None else ("--db-repository", repository)
        environment = {name: os.environ[name] for name in (*_PROXIES, *map(str.lower, _PROXIES)) if name in os.environ}
        arguments = ("--cache-dir", _HERE, "image", "--download-db-only", "--no-progress", *where)
        await self._run(place, arguments, unprivileged(), environment, timeout_s=timeout_s)

    async def _report(self, place: Path, arguments: Sequence[str], *, timeout_s: float) -> bytes:
        if self._offline is None or self._offline.problem:
            self._offline = await offline()
        async with _cache() as cache:
            whole = ("--quiet", "--cache-dir", str(cache), *arguments, *_OFFLINE, "--output", "report")
            await self._run(place, whole, self._offline, {}, timeout_s=timeout_s)
        return await trio.Path(place / "report").read_bytes()

    async def _run(
        self,
        place: Path,
        arguments: Sequence[str],
        confinement: Confinement,
        more: dict[str, str],
        *,
        timeout_s: float,
    ) -> None:
        command = [*confinement.prefix, "/bin/sh", "-c", _LIMITED, str(MEMORY_LIMIT_KB), self.path, *arguments]
        environment = {
            **more,
            "PATH": "/usr/bin:/bin",
            "HOME": _HERE,
            "TMPDIR": _HERE,
            "GOMAXPROCS": "1",
            "GOMEMLIMIT": _SOFT_MEMORY_LIMIT,
            "TRIVY_SKIP_VERSION_CHECK": "true",
            "TRIVY_DISABLE_TELEMETRY": "true",
        }
        with trio.move_on_after(timeout_s) as limit:
            done = await trio.run_process(
                oom_scores.unprotected(command),
                cwd=place,
                env=environment,
                capture_stderr=True,
                check=False,
                **confinement.options,
            )
        if limit.cancelled_caught:
            raise ImageNotScanned(f"Trivy took longer than {timeout_s:g} s")
        if done.returncode != 0:
            raise ImageNotScanned(f"Trivy failed: {_reason(done.stderr) or f'exit code {done.returncode}'}")


def _reason(output: bytes) -> str:
    """The message of Trivy's fatal error, without the first steps that led there."""
    text = output.decode(errors="replace")
    _, _, fatal = text.rpartition("\tFATAL\tFatal error\t")
    return _STEPS.sub("", " ".join((fatal or text).split()))[:500]


@asynccontextmanager
async def _cache() -> AsyncIterator[Path]:
    """A cache directory for Trivy whose database is that of `Trivy.folder`.

    Without an index of Java archives it would refuse images that have some. With an empty one, it recognises archives
    by their own metadata.
    """

    def make() -> Path:
        cache = Path(tempfile.mkdtemp(prefix="hivemind-trivy-"))
        cache.chmod(0o755)
        (cache / DATABASE).symlink_to(f"{_HERE}/../{DATABASE}")
        (cache / "java-db").mkdir()
        try:
            index = sqlite3.connect(cache / "java-db" / "trivy-java.db")
            index.executescript(_JAVA_INDEX)
            index.close()
        except sqlite3.Error as error:
            raise OSError(f"{cache}: {error}") from error
        (cache / "java-db" / "metadata.json").write_text(_JAVA_METADATA)
        return cache

    cache = await trio.to_thread.run_sync(make)
    try:
        yield cache
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(lambda: shutil.rmtree(cache, ignore_errors=True))


_JAVA_INDEX = """
PRAGMA synchronous = OFF;
CREATE TABLE artifacts(id INTEGER PRIMARY KEY, group_id TEXT, artifact_id TEXT);
CREATE TABLE indices(artifact_id INTEGER, version TEXT, sha1 BLOB, archive_type TEXT);
"""
"""Source: trivy-java-db, pkg/db/db.go."""
_JAVA_METADATA = (
    '{"Version": 1, "NextUpdate": "2100-01-01T00:00:00Z", "UpdatedAt": "2000-01-01T00:00:00Z",'
    ' "DownloadedAt": "2000-01-01T00:00:00Z"}'
)
