"""Scans the writable layers of this node's containers for data, on demand from a status query or a deploy.

The engine compares the whole container with its image, which can take seconds. A scan therefore continues after its
caller has stopped waiting, and its result is cached for the next caller.
"""

import math
from collections.abc import Callable
from functools import partial

import structlog
import trio
from msgspec import Struct, field

from runtime.container_access import ContainerGone, EngineTrouble, LayerData, WritableLayerScanRequest
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import EngineError
from runtime.supervision.error_boundary import catch_and_report
lazy from runtime.volumes.layers.data_detection import find_application_data

log = structlog.get_logger()

SCAN_TIMEOUT_S = 60.0
_CACHE_TIME_FACTOR = 20
"""A result is cached for this multiple of its scan's duration, so an open dashboard keeps the engine only 5 % busy."""
_MAX_PARALLEL_SCANS = 2


class _Scan(Struct):
    """The latest scan of a container. `found` is the result of the last successful scan.

    `problem` is why that result is not this scan's, or "".
    """

    engine_id: str
    is_php_site: bool
    found: list[LayerData] | None = None
    problem: str = "the scan has not finished yet"
    due_at_s: float = math.inf
    done: trio.Event = field(default_factory=trio.Event)


class LayerScanner:
    """Runs and caches scans of containers' writable layers.

    `find_container` returns the last known state of a task's container.
    """

    def __init__(self, engine: Engine, find_container: Callable[[str], ContainerState | None]) -> None:
        self._engine = engine
        self._find_container = find_container
        self._scans: dict[str, _Scan] = {}
        self._limit = trio.CapacityLimiter(_MAX_PARALLEL_SCANS)
        self._requests, self._requested = trio.open_memory_channel[_Scan](math.inf)

    async def get_scan_result(self, request: WritableLayerScanRequest) -> list[LayerData]:
        """Wait up to `request.wait_s` for a scan, and return the latest result.

        Raises GatewayError if none exists, or if a fresh one was requested and the scan has not succeeded.
        """
        container = self._find_container(request.task_id)
        if container is None:
            raise ContainerGone(f"container {request.task_id} has not been created, or is gone")
        scan = self._scans.get(request.task_id)
        if scan is not None and scan.engine_id != container.engine_id:
            scan = None
        if scan is None or (scan.done.is_set() and (request.is_fresh or trio.current_time() >= scan.due_at_s)):
            self._scans = {key: each for key, each in self._scans.items() if self._find_container(key) is not None}
            earlier = None if scan is None else scan.found
            scan = self._scans[request.task_id] = _Scan(container.engine_id, request.is_php_site, earlier)
            self._requests.send_nowait(scan)
        with trio.move_on_after(request.wait_s):
            await scan.done.wait()
        # An earlier scan says nothing about what the container has written since.
        if scan.found is None or (request.is_fresh and scan.problem):
            raise EngineTrouble(scan.problem)
        return scan.found

    async def run(self) -> None:
        """Perform the requested scans until cancelled."""
        async with trio.open_nursery() as nursery:
            async for scan in self._requested:
                nursery.start_soon(self._run_timed_scan, scan)

    async def _run_timed_scan(self, scan: _Scan) -> None:
        started_at_s = trio.current_time()
        try:
            with catch_and_report("scan of a container's files"), trio.move_on_after(SCAN_TIMEOUT_S):
                await self._detect_layer_data(scan)
        finally:
            now_s = trio.current_time()
            scan.due_at_s = now_s + _CACHE_TIME_FACTOR * (now_s - started_at_s)
            scan.done.set()

    async def _detect_layer_data(self, scan: _Scan) -> None:
        async with self._limit:
            try:
                changes = await self._engine.list_changes(scan.engine_id)
            except EngineError as error:
                log.info("layer_not_scanned", container=scan.engine_id, reason=str(error))
                scan.problem = str(error)
                return
            find = partial(find_application_data, changes, is_php_site=scan.is_php_site)
            scan.found = await trio.to_thread.run_sync(find) if changes else []
            scan.problem = ""
