"""Serves the leader's RPCs that capture this node's volumes for a stack backup.

Each backup runs in one trio task, which holds its snapshots until the cluster ends the backup.
"""

import math
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial

import trio

from consensus.model.recovery_point import RepositoryAccess
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.replica.state_machine import StateMachine
from runtime.backups.capture import rpcs
from runtime.backups.capture.rpcs import Opening, Progress, Step, VolumeFacts
from runtime.backups.capture.session import CaptureDeps, CaptureSession
from runtime.peers.rpc import NodeRpc
from runtime.stores.store import StoreError
from runtime.supervision.error_boundary import catch_and_report
from runtime.volumes.results import BackupStoreFailed, VolumeBusy, VolumeError

_STALLED_S = 3600.0
"""A backup may take any amount of time, but is aborted after this long without reading anything."""


class _CaptureWorker:
    """Runs all steps of one capture session in a single trio task. The leader's calls arrive in other tasks."""

    def __init__(self, deps: CaptureDeps, number: int) -> None:
        self._stack = AsyncExitStack()
        self.session = CaptureSession(deps, self._stack, number)
        self._send, self._receive = trio.open_memory_channel[Callable[[], Awaitable[None]]](math.inf)
        self._waiting: set[trio.Event] = set()
        self._ending: VolumeError = VolumeBusy("the backup was cancelled")

    async def run(self, wait_for_end: Callable[[], Awaitable[None]]) -> None:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._run_queued_steps)
                nursery.start_soon(self._end_if_stalled, nursery.cancel_scope)
                await wait_for_end()
                nursery.cancel_scope.cancel()
        except Exception as error:
            self._ending = VolumeError(f"unexpected error: {error!r}")
            raise
        finally:
            self._send.close()
            for event in self._waiting:
                event.set()

    async def _run_queued_steps(self) -> None:
        async with self._stack:
            async for step in self._receive:
                await step()

    async def _end_if_stalled(self, scope: trio.CancelScope) -> None:
        while True:
            waiting, read_bytes = set(self._waiting), self.session.read_bytes
            await trio.sleep(_STALLED_S)
            if waiting & self._waiting and read_bytes == self.session.read_bytes:
                self._ending = VolumeError("the backup made no progress for an hour")
                scope.cancel()

    async def call[S: Step, R](self, work: Callable[[CaptureSession, S], Awaitable[R]], step: S) -> R:
        results, errors, done = list[R](), list[VolumeError](), trio.Event()

        async def run() -> None:
            try:
                results.append(await work(self.session, step))
            except StoreError as error:
                errors.append(BackupStoreFailed(str(error)))
            except VolumeError as error:
                errors.append(error)
            self._waiting.discard(done)
            done.set()

        self._waiting.add(done)
        self._send.send_nowait(run)
        await done.wait()
        if not results:
            raise errors.pop() if errors else self._ending
        return results[0]


class CaptureRpcHandler:
    """Handles the capture RPCs. They are registered on creation, but backups are accepted only while `run` runs."""

    def __init__(self, fsm: StateMachine, nodes: NodeRpc, deps: CaptureDeps) -> None:
        self._fsm = fsm
        self._deps = deps
        self._nursery: trio.Nursery | None = None
        self._workers: dict[tuple[str, str], _CaptureWorker] = {}
        nodes.serve(rpcs.OPEN, self._start_capture)
        nodes.serve(rpcs.PREPARE, partial(self._call, CaptureSession.prepare_for_freeze))
        nodes.serve(rpcs.FREEZE, partial(self._call, CaptureSession.freeze_writers))
        nodes.serve(rpcs.CAPTURE, partial(self._call, CaptureSession.capture_volumes_and_thaw))
        nodes.serve(rpcs.DUMP, partial(self._call, CaptureSession.upload_database_dump))
        nodes.serve(rpcs.READ_LIVE, partial(self._call, CaptureSession.read_live))
        nodes.serve(rpcs.FINISH, partial(self._call, CaptureSession.finish))
        nodes.serve(rpcs.PROGRESS, self._report_progress)
        nodes.serve(rpcs.CHECK_PATH, deps.host_paths.check)
        nodes.serve(rpcs.PROBE, self._probe_repository)

    async def run(self) -> None:
        async with trio.open_nursery() as self._nursery:
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    async def _start_capture(self, step: Opening) -> dict[str, VolumeFacts]:
        run = get_stack_backup_state(self._fsm.state, step.stack).running
        if self._nursery is None or run is None or run.point != step.point:
            raise VolumeBusy("the daemon is starting, is in safe mode, or lags behind the leader")
        worker = self._workers[step.stack, step.point] = _CaptureWorker(self._deps, run.number)
        self._nursery.start_soon(self._run_worker, step, worker)
        return await worker.call(CaptureSession.open, step)

    async def _run_worker(self, step: Step, worker: _CaptureWorker) -> None:
        async def wait_for_end() -> None:
            while (
                row := get_stack_backup_state(self._fsm.state, step.stack)
            ).running and row.running.point == step.point:
                await self._fsm.wait_for_change(stack_backups=self._fsm.state.stack_backups)
            if row.last is not None and row.last.point == step.point and row.last.report.is_stored:
                worker.session.register_base_backups()

        try:
            with catch_and_report(f"backup of stack {step.stack}"):
                await worker.run(wait_for_end)
        finally:
            del self._workers[step.stack, step.point]

    async def _call[S: Step, R](self, work: Callable[[CaptureSession, S], Awaitable[R]], step: S) -> R:
        if (worker := self._workers.get((step.stack, step.point))) is None:
            raise VolumeBusy("the daemon restarted during the backup")
        return await worker.call(work, step)

    async def _report_progress(self, step: Step) -> Progress:
        worker = self._workers.get((step.stack, step.point))
        return Progress() if worker is None else worker.session.progress

    async def _probe_repository(self, access: RepositoryAccess) -> None:
        try:
            await self._deps.repositories.open(access).probe()
        except StoreError as error:
            raise BackupStoreFailed(str(error)) from error
