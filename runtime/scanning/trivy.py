"""Runs the Trivy scanner on local files, without the engine's socket or the daemon's privileges.

Trivy parses untrusted images. It therefore runs as `nobody` if the daemon is root, in its own directory, with
time and memory limits, and at low priority. Only database downloads have network access.
"""

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import IO, Any

import trio

from runtime import oom_scores
from runtime.container_access import ImageNotScanned, ScannerMissing
from runtime.scanning.sandbox import SandboxSettings, get_nobody_ids, make_offline_sandbox, make_unprivileged_sandbox
from runtime.scanning.trivy_cache_dir import TRIVY_CWD, DatabaseKind, create_temp_cache_dir, remove_leftover_caches
from runtime.scanning.trivy_log import extract_fatal_error, find_unidentified_java_archives

MEMORY_LIMIT_KB = 8 * 1024 * 1024
"""Address space limit. Trivy memory-maps its 1 GiB database, and holds the package files of one layer."""
_SOFT_MEMORY_LIMIT = "2GiB"
_NO_UPDATES = ("--skip-db-update", "--skip-java-db-update", "--cache-backend", "memory")
_LOG_TAIL_BYTES = 64 * 1024
"""How much of the end of the log is searched for the reason of a failure."""
_GRACE_S = 60.0
"""Margin by which Trivy's own timeout (5 minutes by default) is set to exceed ours."""
_WORK_DIR_PREFIX = "work-"
_PROXIES = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR")
_LIMITS_SCRIPT = 'ulimit -v "$0" && exec nice -n 5 "$@"'
_INSTALL_HINT = "install Trivy (https://trivy.dev) on a node, in the daemon's PATH or where its setting `trivy` says"


class Trivy:
    """Runs the Trivy scanner.

    Args:
        program: a name in PATH, or a path; None if this node does not scan.
        folder: the directory that holds the databases, in `db` and `java-db`.
    """

    def __init__(self, program: str | None, folder: Path) -> None:
        self.folder = folder
        self._program = program
        self._offline: SandboxSettings | None = None

    @property
    def warning(self) -> str:
        """A warning that the last scan ran without network isolation; "" if it was isolated."""
        problem = "" if self._offline is None else self._offline.problem
        return f"Trivy could use the network of its node: {problem}" if problem else ""

    @property
    def path(self) -> str:
        """The path of the Trivy binary. Raises ScannerMissing.

        It is looked up each time, since Trivy may be installed while the daemon runs.
        """
        path = None if self._program is None else shutil.which(self._program)
        if path is None:
            raise ScannerMissing(_INSTALL_HINT)
        return os.path.abspath(path)

    async def remove_leftover_files(self) -> None:
        """Delete temporary files left by scans that a daemon crash interrupted."""

        def remove() -> None:
            remove_leftover_caches(self.folder)
            for place in self.folder.glob(f"{_WORK_DIR_PREFIX}*"):
                shutil.rmtree(place, ignore_errors=True)

        await trio.to_thread.run_sync(remove)

    @asynccontextmanager
    async def open_work_directory(self) -> AsyncIterator[Path]:
        """Yield a temporary directory on the node's disk that only Trivy and the daemon can read."""

        def make() -> Path:
            self.folder.mkdir(mode=0o755, exist_ok=True)
            place = Path(tempfile.mkdtemp(prefix=_WORK_DIR_PREFIX, dir=self.folder))
            if os.geteuid() == 0:
                os.chown(place, *get_nobody_ids())
            return place

        place = await trio.to_thread.run_sync(make)
        try:
            yield place
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(lambda: shutil.rmtree(place, ignore_errors=True))

    async def list_packages(
        self, place: Path, archive: str, *, with_java: bool, timeout_s: float
    ) -> tuple[bytes, list[str]]:
        """Return the packages of the image in the file `archive`, in CycloneDX, and its unidentified Java archives.

        `with_java` says whether `folder` has the Java database. Raises ScannerMissing, ImageNotScanned.
        """
        arguments = ("image", "--input", archive, "--format", "cyclonedx", "--debug")

        async def read(*, java: bool) -> tuple[bytes, list[str]]:
            with tempfile.TemporaryFile(dir=place) as log:
                packages = await self._run_offline_report(place, arguments, log, java=java, timeout_s=timeout_s)
                return packages, await trio.to_thread.run_sync(_read_unidentified_archives, log)

        # Try without the Java database first: most images do not need it, and it may have to be copied for Trivy.
        packages, unidentified = await read(java=False)
        return await read(java=True) if unidentified and with_java else (packages, unidentified)

    async def find_vulnerabilities(self, place: Path, packages: bytes, *, timeout_s: float) -> bytes:
        """Return Trivy's JSON vulnerability report for `packages`. Raises ScannerMissing or ImageNotScanned."""
        await trio.Path(place / "packages.json").write_bytes(packages)
        arguments = ("sbom", "packages.json", "--scanners", "vuln", "--format", "json", "--list-all-pkgs")
        return await self._run_offline_report(place, (*arguments, "--quiet", "--offline-scan"), timeout_s=timeout_s)

    async def download_database(
        self, place: Path, kind: DatabaseKind, repository: str | None, *, timeout_s: float
    ) -> None:
        """Download a database to its folder in `place`. Raises ScannerMissing, ImageNotScanned."""
        where = () if repository is None else (f"--{kind.name}-repository", repository)
        environment = {name: os.environ[name] for name in (*_PROXIES, *map(str.lower, _PROXIES)) if name in os.environ}
        arguments = ("--cache-dir", TRIVY_CWD, "image", f"--download-{kind.name}-only", "--no-progress", *where)
        await self._run(place, arguments, make_unprivileged_sandbox(), environment, None, timeout_s=timeout_s)

    async def _run_offline_report(
        self,
        place: Path,
        arguments: Sequence[str],
        log: IO[bytes] | None = None,
        *,
        java: bool = False,
        timeout_s: float,
    ) -> bytes:
        if self._offline is None or self._offline.problem:
            self._offline = await make_offline_sandbox()
        async with create_temp_cache_dir(self.folder, with_java=java) as cache:
            whole = ("--cache-dir", str(cache), *arguments, *_NO_UPDATES, "--output", "report")
            await self._run(place, whole, self._offline, {}, log, timeout_s=timeout_s)
        return await trio.Path(place / "report").read_bytes()

    async def _run(
        self,
        place: Path,
        arguments: Sequence[str],
        confinement: SandboxSettings,
        more: dict[str, str],
        log: IO[bytes] | None,
        *,
        timeout_s: float,
    ) -> None:
        """Run Trivy, writing its log to the file `log` if given. Use `log` when the output may be long."""
        arguments = (*arguments, "--timeout", f"{timeout_s + _GRACE_S:.0f}s")
        command = [*confinement.prefix, "/bin/sh", "-c", _LIMITS_SCRIPT, str(MEMORY_LIMIT_KB), self.path, *arguments]
        environment = {
            **more,
            "PATH": "/usr/bin:/bin",
            "HOME": TRIVY_CWD,
            "TMPDIR": TRIVY_CWD,
            "GOMAXPROCS": "1",
            "GOMEMLIMIT": _SOFT_MEMORY_LIMIT,
            "TRIVY_SKIP_VERSION_CHECK": "true",
            "TRIVY_DISABLE_TELEMETRY": "true",
        }
        output: dict[str, Any] = {"capture_stderr": True} if log is None else {"stderr": log}
        with trio.move_on_after(timeout_s) as limit:
            done = await trio.run_process(
                oom_scores.unprotected(command),
                cwd=place,
                env=environment,
                check=False,
                **output,
                **confinement.options,
            )
        if limit.cancelled_caught:
            raise ImageNotScanned(f"Trivy took longer than {timeout_s:g} s")
        if done.returncode != 0:
            reason = extract_fatal_error(done.stderr.decode(errors="replace") if log is None else _read_log_tail(log))
            raise ImageNotScanned(f"Trivy failed: {reason or f'exit code {done.returncode}'}")


def _read_log_tail(log: IO[bytes]) -> str:
    log.seek(max(0, log.seek(0, os.SEEK_END) - _LOG_TAIL_BYTES))
    return log.read().decode(errors="replace")


def _read_unidentified_archives(log: IO[bytes]) -> list[str]:
    log.seek(0)
    return find_unidentified_java_archives(line.decode(errors="replace") for line in log)
