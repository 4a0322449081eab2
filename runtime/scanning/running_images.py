"""Automatically scans the images of apps and jobs for vulnerabilities.

An image is scanned if it has no result yet, and again after each update of the vulnerability database.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping

import structlog
import trio
from msgspec import Struct

from consensus.log.feature_levels import get_introducing_level
from consensus.model.app import App
from consensus.model.image import get_digest_from_reference
from consensus.model.image_scan import ImageScan, scan_key
from consensus.model.job import Job
from consensus.model.node import NodeStatus
from consensus.queries.apps.image_policy import list_images
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.container_access import GatewayError, ScannerMissing
from runtime.scanning.messages import ScanRequest
from runtime.scanning.node_scanner import NodeImageScanner
from runtime.scanning.trivy_databases import VulnerabilityDatabase

log = structlog.get_logger()

INTERVAL_S = 60.0
TAKEOVER_AFTER_S = 3600.0
"""How long an unscanned image is left to the nodes that run it. After that, those nodes are assumed to lack a scanner,
and another node pulls and scans the image.
"""


class RunningImage(Struct, frozen=True):
    """An image used by an app or job. `here` is true if a task on this node uses it."""

    image: str
    namespace: str
    here: bool


def map_app_and_job_images(state: State, node_id: str) -> dict[str, RunningImage]:
    """Return the images of all apps and jobs, keyed by `scan_key`.

    This is slow with thousands of apps, so run it in a thread.
    """
    found: dict[str, RunningImage] = {}
    for task in state.list_node_tasks(node_id):
        spec = state.specs[task.app, task.revision]
        for image in list_images(spec):
            found[scan_key(image)] = RunningImage(image, spec.namespace, True)
    workloads: list[App | Job] = [*state.apps.values(), *state.jobs.values()]
    for workload in workloads:
        for image in list_images(workload.spec):
            found.setdefault(scan_key(image), RunningImage(image, workload.spec.namespace, False))
    return found


def find_images_due_for_scan(
    state: State,
    images: Mapping[str, RunningImage],
    node_id: str,
    *,
    data_updated_at_s: float,
    waited_s: Callable[[str], float],
) -> Iterator[RunningImage]:
    """Yield the images that this node should scan now. `waited_s` returns how long an image has had no result."""
    for key, running in sorted(images.items()):
        scan = state.image_scans.get(key)
        if scan is None:
            if running.here or (get_digest_from_reference(running.image) and waited_s(key) >= TAKEOVER_AFTER_S):
                yield running
        elif scan.data_updated_at_s < data_updated_at_s and (
            scan.node_id == node_id or _is_scanner_unreachable(state, scan)
        ):
            yield running


def _is_scanner_unreachable(state: State, scan: ImageScan) -> bool:
    node = state.nodes.get(scan.node_id)
    return node is None or node.status is not NodeStatus.READY


class RunningImageScanner:
    def __init__(
        self,
        scans: NodeImageScanner,
        database: VulnerabilityDatabase,
        fsm: StateMachine,
        *,
        node_id: str,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._scans = scans
        self._database = database
        self._fsm = fsm
        self._node_id = node_id
        self._caught_up = caught_up
        self._unscanned_since_s: dict[str, float] = {}

    async def run(self) -> None:
        """Run until cancelled."""
        await self._caught_up()
        while True:
            await trio.sleep(INTERVAL_S)
            try:
                await self.scan_due_images()
            except ScannerMissing as error:
                log.debug("running_images_not_scanned", reason=str(error))

    async def scan_due_images(self) -> None:
        """Scan the images that are due, one at a time. Raises ScannerMissing."""
        if self._fsm.state.feature_level < get_introducing_level(ImageScan) or self._scans.cannot_scan_reason:
            return
        state, now_s = self._fsm.state, trio.current_time()
        images = await trio.to_thread.run_sync(map_app_and_job_images, state, self._node_id)
        if not images:
            return
        self._unscanned_since_s = {
            key: self._unscanned_since_s.get(key, now_s) for key in images if key not in state.image_scans
        }
        data_updated_at_s = await self._database.ensure_up_to_date()
        for running in find_images_due_for_scan(
            state,
            images,
            self._node_id,
            data_updated_at_s=data_updated_at_s,
            waited_s=lambda key: now_s - self._unscanned_since_s[key],
        ):
            key = scan_key(running.image)
            if self._fsm.state.image_scans.get(key) is not state.image_scans.get(key):
                # Another node or a user has scanned it in the meantime.
                continue
            request = ScanRequest(image=running.image, namespace=running.namespace, confirmed=True)
            try:
                await self._scans.scan(request)
            except GatewayError as error:
                log.info("running_image_not_scanned", image=running.image, reason=str(error))
