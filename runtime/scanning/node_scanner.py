"""Runs vulnerability scans of images on this node, both for users and for the cluster's automatic scans."""

import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from pathlib import Path

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.commands import RecordImageScan
from consensus.log.feature_levels import UNIDENTIFIED_ARCHIVES
from consensus.model.image import get_digest_from_reference
from consensus.model.image_scan import (
    ImageScan,
    compress_findings,
    describe_coverage_gaps,
    merge_package_vulnerabilities,
    scan_key,
    summarize_unidentified_archives,
)
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from runtime.container_access import EngineTrouble, GatewayError, ImageNotScanned, ScannerMissing
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError, ImageNotFound, InvalidSpec, RegistryRefused
from runtime.images.image_pulls import ImagePuller, ImageRequest
from runtime.scanning.archive_check import require_all_layers
from runtime.scanning.messages import ScanReport, ScanRequest
from runtime.scanning.package_list_cache import PackageList, PackageListCache
from runtime.scanning.report import parse_trivy_report
from runtime.scanning.trivy import Trivy
from runtime.scanning.trivy_cache_dir import MIN_FREE_BYTES
from runtime.scanning.trivy_databases import JavaDatabase, VulnerabilityDatabase
from runtime.supervision.error_boundary import explain_unexpected_error, report_error

READ_TIMEOUT_S = 900.0
"""Timeout for listing an image's packages. Most take 2.5 s; a 10 GB image on a slow disk takes minutes."""
MATCH_TIMEOUT_S = 300.0
DISK_CHECK_INTERVAL_BYTES = 256 * 1024**2
"""How many bytes of an image are copied between checks of free disk space."""
_ARCHIVE = "image.tar"
ChunkStream = AbstractAsyncContextManager[AsyncIterator[bytes]]
Fetch = Callable[[str, ScanRequest], ChunkStream]
"""A function of `(node, request)` that streams the image's archive from that node. Raises GatewayErrors."""


class ScanCapability(Struct, frozen=True):
    """A node's ability to scan an image: whether it can, the reason if not, and the image's ID if present."""

    able: bool
    reason: str
    image_id: str


class _PendingScan:
    def __init__(self) -> None:
        self.done = trio.Event()
        self.result: ScanReport | GatewayError | None = None


class NodeImageScanner:
    """Runs this node's scans. A scan continues if its client disconnects, and the next client gets the result."""

    def __init__(
        self,
        engine: Engine,
        pulls: ImagePuller,
        trivy: Trivy,
        database: VulnerabilityDatabase,
        java: JavaDatabase,
        lists: PackageListCache,
        proposer: Proposer,
        *,
        node_id: str,
        now_s: Callable[[], float],
        feature_level: Callable[[], int],
    ) -> None:
        self._engine = engine
        self._pulls = pulls
        self._trivy = trivy
        self._database = database
        self._java = java
        self._lists = lists
        self._proposer = proposer
        self._node_id = node_id
        self._now_s = now_s
        self._feature_level = feature_level
        self._nursery: trio.Nursery | None = None
        self._started = trio.Event()
        self._scans: dict[ScanRequest, _PendingScan] = {}
        self._one_at_a_time = trio.Lock()
        self.fetch: Fetch | None = None

    async def run(self) -> None:
        """Run until cancelled."""
        await self._trivy.remove_leftover_files()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._started.set()
            try:
                await trio.sleep_forever()
            finally:
                self._started = trio.Event()

    @property
    def cannot_scan_reason(self) -> str:
        """Why this node cannot scan; "" if it can."""
        if self._engine.name == "process":
            return "the process engine has no images"
        try:
            _ = self._trivy.path
        except ScannerMissing as error:
            return str(error)
        return self._database.unavailable_reason

    async def offer(self, request: ScanRequest) -> ScanCapability:
        obstacle = self.cannot_scan_reason
        if self._engine.name == "process":
            return ScanCapability(False, obstacle, "")
        try:
            found = await self._engine.ensure_image(self._get_engine_image_name(request), policy="never")
        except EngineError:
            return ScanCapability(not obstacle, obstacle, "")
        return ScanCapability(not obstacle, obstacle, found.image_id)

    async def scan(self, request: ScanRequest) -> ScanReport:
        """Scan an image and record the result. Raises ScannerMissing, ImageNotScanned, EngineTrouble."""
        while not self._started.is_set():
            await self._started.wait()
        assert self._nursery is not None
        scan = self._scans.get(request)
        if scan is None:
            scan = self._scans[request] = _PendingScan()
            self._nursery.start_soon(self._run_scan, request, scan)
        await scan.done.wait()
        if isinstance(scan.result, ScanReport):
            return scan.result
        if scan.result is None:
            raise ImageNotScanned(f"the scan of image {request.image} was interrupted")
        raise type(scan.result)(*scan.result.args) from scan.result

    async def _run_scan(self, request: ScanRequest, scan: _PendingScan) -> None:
        try:
            scan.result = await self._scan(request)
        except GatewayError as error:
            scan.result = error
        except (OSError, msgspec.MsgspecError) as error:
            scan.result = ImageNotScanned(f"image {request.image} cannot be scanned: {error}")
        except Exception as error:
            scan.result = ImageNotScanned(f"image {request.image} cannot be scanned: {explain_unexpected_error(error)}")
            report_error(f"image {request.image}", error)
        finally:
            del self._scans[request]
            scan.done.set()

    async def _scan(self, request: ScanRequest) -> ScanReport:
        _ = self._trivy.path
        data_updated_at_s = await self._database.ensure_up_to_date()
        packages, java_problem = await self._list_packages(request)
        async with self._trivy.open_work_directory() as place:
            report = parse_trivy_report(
                await self._trivy.find_vulnerabilities(place, packages.document, timeout_s=MATCH_TIMEOUT_S)
            )
        result = ImageScan(
            key=scan_key(request.image),
            image=request.image.partition("@")[0],
            node_id=self._node_id,
            scanned_at_s=self._now_s(),
            data_updated_at_s=data_updated_at_s,
            system=report.system,
            packages=report.packages,
            packed=compress_findings(merge_package_vulnerabilities(report.vulnerabilities)),
            unidentified=summarize_unidentified_archives(
                packages.unidentified, looked_up=packages.java_updated_at_s > 0
            ),
        )
        warnings = list(
            filter(None, (self._database.warning, self._trivy.warning, *describe_coverage_gaps(result), java_problem))
        )
        if problem := await self._record_scan_result(result):
            warnings.append(f"the result is not stored: {problem}")
        return ScanReport(scan=result, vulnerabilities=report.vulnerabilities, warnings=warnings)

    async def _record_scan_result(self, scan: ImageScan) -> str:
        """Store the result in the cluster state. Return the reason for a failure, or "" on success."""
        if self._feature_level() < UNIDENTIFIED_ARCHIVES:
            scan = replace(scan, unidentified=None)
        return (await try_propose(self._proposer, RecordImageScan(scan))).problem

    def _get_engine_image_name(self, request: ScanRequest) -> str:
        """Return the name that this node's engine uses for the image."""
        return self._pulls.name_on_engine(request.image, request.namespace)

    async def _list_packages(self, request: ScanRequest) -> tuple[PackageList, str]:
        """Return the image's packages, and the reason why Java archives may be missing from them (or "")."""
        packages = await self._get_or_extract_packages(request, None)
        if not packages.may_need_newer_java_db:
            return packages, ""
        # Other images can be read during this download.
        if (await self._java.download_if_due() or 0.0) > packages.java_updated_at_s:
            try:
                packages = await self._get_or_extract_packages(request, packages)
            except (GatewayError, OSError) as error:
                return packages, f"the image could not be read again with the Java database: {error}"
        return packages, self._java.warning

    async def _get_or_extract_packages(self, request: ScanRequest, outdated: PackageList | None) -> PackageList:
        """Return the image's packages, using the list cached on disk unless it equals `outdated`."""

        async def recall(key: str) -> PackageList | None:
            known = await self._lists.get(key)
            return None if known == outdated else known

        name = self._get_engine_image_name(request)
        digest = get_digest_from_reference(name)
        first_read_at_s = self._now_s() if outdated is None else outdated.first_read_at_s
        # All users of a namespace may read its images in the cluster's registry. For other images, the external
        # registry decides on access.
        is_allowed = request.confirmed or name != request.image
        if digest and is_allowed and (known := await recall(digest)) is not None:
            return known
        if request.source:
            assert self.fetch is not None
            known = await recall(request.image_id)
            packages = known or await self._extract_package_list(self.fetch(request.source, request), first_read_at_s)
            await self._lists.put(request.image_id, packages)
            return packages
        with _translate_errors(request.image):
            image = await self._pulls.ensure(
                ImageRequest(request.image, request.namespace, by_user=True), lambda _: None
            )
            key = digest or image.image_id
            if (known := await recall(key)) is not None:
                return known
            packages = await self._extract_package_list(self._engine.export_image(image.image_id), first_read_at_s)
        await self._lists.put(key, packages)
        return packages

    async def _extract_package_list(self, archive: ChunkStream, first_read_at_s: float) -> PackageList:
        async with self._one_at_a_time, self._trivy.open_work_directory() as place:
            async with archive as pieces, await trio.open_file(place / _ARCHIVE, "wb") as file:
                unchecked = DISK_CHECK_INTERVAL_BYTES
                async for piece in pieces:
                    unchecked += len(piece)
                    if unchecked >= DISK_CHECK_INTERVAL_BYTES:
                        await self._check_free_space(place)
                        unchecked = 0
                    await file.write(piece)
            await trio.to_thread.run_sync(require_all_layers, place / _ARCHIVE)
            # Trivy must be able to read this file, but not the daemon's other files.
            (place / _ARCHIVE).chmod(0o644)
            java_updated_at_s = self._java.updated_at_s
            document, unidentified = await self._trivy.list_packages(
                place, _ARCHIVE, with_java=java_updated_at_s is not None, timeout_s=READ_TIMEOUT_S
            )
        return PackageList(
            document=document,
            unidentified=unidentified,
            java_updated_at_s=java_updated_at_s or 0.0,
            first_read_at_s=first_read_at_s,
        )

    async def _check_free_space(self, place: Path) -> None:
        """Raise ScannerMissing if copying the image has left too little free disk space."""
        free = (await trio.to_thread.run_sync(shutil.disk_usage, place)).free
        if free < MIN_FREE_BYTES:
            raise ScannerMissing(f"the disk of {self._node_id} is too full for a copy of the image")

    @asynccontextmanager
    async def archive(self, request: ScanRequest) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream a local image's archive to the node that will scan it. Raises EngineTrouble."""
        with _translate_errors(request.image):
            found = await self._engine.ensure_image(self._get_engine_image_name(request), policy="never")
            async with self._engine.export_image(found.image_id) as pieces:
                yield pieces


@contextmanager
def _translate_errors(image: str) -> Iterator[None]:
    try:
        yield
    except (ImageNotFound, RegistryRefused, InvalidSpec) as error:
        raise ImageNotScanned(f"image {image}: {error}") from error
    except EngineError as error:
        raise EngineTrouble(str(error)) from error
