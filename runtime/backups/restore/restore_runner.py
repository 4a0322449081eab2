"""Runs this node's steps of stack restores: fetches volumes and host paths, loads dumps, and reports results.

Failed steps are retried, and interrupted downloads resume.
"""

from collections.abc import Awaitable, Callable, Hashable
from contextlib import nullcontext
from functools import partial

import structlog
import trio

from consensus.commands import BeginFetch, ReportFetch, ReportHostPath
from consensus.model.recovery_point import NoSuchPoint
from consensus.model.restore import PathRestore, Restore, RestoreStatus, VolumeRestore
from consensus.outcomes import Refusal
from consensus.queries.backups.restores import list_restores_in_progress, list_running_tasks
from consensus.replica.background_proposals import retry_until_committed, try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.restore.host_path_restores import HostPathRestorer
from runtime.backups.restore.volume_fetch import FetchProgress, VolumeFetcher
from runtime.stores.store import StoreError
from runtime.supervision.error_boundary import report_error
from runtime.supervision.workers import KeyedTaskSet, Work
from runtime.volumes.backups.concurrency_slots import BackupSlots
from runtime.volumes.results import DumpFailed, VolumeBusy, VolumeError, VolumeUnreachable

log = structlog.get_logger()

MAX_FAILURES, MAX_FAILURES_IN_CLUSTER_RESTORE = 3, 30
"""The maximum number of attempts for a step with transient errors. The higher limit applies when a whole cluster is
restored: it has no other data to run on, so it retries for about half an hour.
"""
MAX_INTERRUPTIONS = 10
"""The number of extra attempts allowed for daemon restarts.

The limit ends a restore that keeps killing the daemon, for example by using too much memory.
"""
_MAX_PAUSE_S = 60.0
_SLOT_TIMEOUT_S = 5.0
_PROGRESS_S = 3.0
_MAX_PROBLEM_LENGTH = 2000


class RestoreStepRunner:
    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        fetcher: VolumeFetcher,
        paths: HostPathRestorer,
        slots: BackupSlots,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._fetcher = fetcher
        self._paths = paths
        self._slots = slots
        self._caught_up = caught_up

    async def run(self) -> None:
        await self._caught_up()
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                workers.update(self._plan_volume_workers() | self._plan_host_path_workers())
                await self._fsm.wait_for_change(restores=self._fsm.state.restores)

    def _plan_volume_workers(self) -> dict[Hashable, tuple[str, Work]]:
        return {
            (row.id, row.created_at_s, each.name, each.is_fetched, row.is_swapped): (
                f"restore {row.id}",
                partial(self._run_volume_step, row, each),
            )
            for row in list_restores_in_progress(self._fsm.state)
            for each in row.volumes
            if each.node_id == self._node_id
            if not each.is_fetched
            or (row.status is RestoreStatus.LOADING and each.awaits_dump_load)
            or (row.status is RestoreStatus.STOPPING and each.awaits_excluded_files)
        }

    def _plan_host_path_workers(self) -> dict[Hashable, tuple[str, Work]]:
        state, work = self._fsm.state, dict[Hashable, tuple[str, Work]]()
        for row in (
            state.restores[key] for key in state.get_indexed_keys(secondary_indexes.RESTORES_BY_NODE, self._node_id)
        ):
            for each in (each for each in row.paths if each.node_id == self._node_id and not each.is_applied):
                if row.status.is_final:
                    work[each.token, row.status] = f"restore {row.id}", partial(self._discard, each)
                elif not each.is_fetched or row.status is RestoreStatus.LOADING:
                    work[each.token, row.status] = f"restore {row.id}", partial(self._run_host_path_step, row, each)
        return work

    async def _run_host_path_step(self, row: Restore, path: PathRestore) -> None:
        report = partial(ReportHostPath, row.id, path.token, is_applied=path.is_fetched)
        try:
            async with self._slots.hold_slot(_SLOT_TIMEOUT_S) if not path.is_fetched else nullcontext():
                command = report(
                    warnings=tuple(await (self._paths.apply if path.is_fetched else self._paths.fetch)(row, path))
                )
        except (VolumeError, StoreError, NoSuchPoint) as error:
            problem = str(error).removeprefix(f"host path {path.path}: ")
            command = report(problem=f"host path {path.path}: {problem}"[:_MAX_PROBLEM_LENGTH])
        except Exception as error:
            report_error(f"restore {row.id}", error)
            command = report(problem=f"host path {path.path}: unexpected error: {error!r}"[:_MAX_PROBLEM_LENGTH])
        await retry_until_committed(self._proposer, command)

    async def _discard(self, path: PathRestore) -> None:
        try:
            await self._paths.discard(path)
        except VolumeError as error:
            # The next restore of the path deletes it.
            log.info("restore_download_not_deleted", path=path.path, reason=str(error))

    def _reread_volume_progress(self, row: Restore, volume: VolumeRestore) -> VolumeRestore:
        return self._fsm.state.restores.get(row.id, row).find_volume(volume.name) or volume

    async def _run_volume_step(self, row: Restore, volume: VolumeRestore) -> None:
        step, most = (
            self._load_dump
            if row.is_swapped
            else self._carry_over_excluded_files
            if volume.is_fetched
            else self._replay_wal
            if volume.source == "wal"
            else self._fetch_volume,
            MAX_FAILURES_IN_CLUSTER_RESTORE if row.kind == "cluster" else MAX_FAILURES,
        )
        is_hopeless = not volume.is_fetched and volume.attempts >= most + MAX_INTERRUPTIONS
        problem = f"the daemon of node {self._node_id} was restarted during too many attempts"
        for failures in range(0 if is_hopeless else most):
            await trio.sleep(min(_MAX_PAUSE_S, 3.0**failures - 1))
            try:
                await retry_until_committed(self._proposer, await step(row, self._reread_volume_progress(row, volume)))
                return
            except (VolumeError, StoreError, NoSuchPoint) as error:
                log.warning("restore_attempt_failed", restore=row.id, volume=volume.name, reason=str(error))
                problem = str(error)
                if not _is_retryable(error, failures + 1):
                    break
            except Exception as error:
                # The stack may be stopped, and is started again only when the restore ends, so the error must be
                # reported.
                report_error(f"restore {row.id}", error)
                problem = f"unexpected error: {error!r}"
                break
        engine_name = self._reread_volume_progress(row, volume).engine_name
        await retry_until_committed(
            self._proposer, ReportFetch(row.id, volume.name, engine_name, problem=problem[:_MAX_PROBLEM_LENGTH])
        )

    async def _fetch_volume(self, row: Restore, volume: VolumeRestore) -> ReportFetch:
        async with self._slots.hold_slot(_SLOT_TIMEOUT_S):
            engine_name, tally = await self._fetcher.choose_copy_name(row, volume), FetchProgress()
            outcome = await retry_until_committed(
                self._proposer, BeginFetch(row.id, volume.name, volume.attempts + 1, engine_name)
            )
            if isinstance(outcome, Refusal):
                raise VolumeBusy(outcome.message)
            report = partial(ReportFetch, row.id, volume.name, engine_name)

            async def report_progress() -> None:
                reported_bytes = 0
                while True:
                    await trio.sleep(_PROGRESS_S)
                    if tally.fetched_bytes != reported_bytes:
                        reported_bytes = tally.fetched_bytes
                        await try_propose(self._proposer, report(fetched_bytes=reported_bytes))

            failure: Exception | None = None
            async with trio.open_nursery() as nursery:
                nursery.start_soon(report_progress)
                try:
                    await self._fetcher.fetch(row, volume, engine_name, tally)
                except Exception as error:
                    # Raised below: the nursery would wrap it into an exception group.
                    failure = error
                nursery.cancel_scope.cancel()
            if failure is not None:
                raise failure
        warnings = tuple(tally.warnings)
        return report(
            is_fetched=True,
            until_s=tally.until_s,
            warnings=warnings,
            migrations=tally.migrations,
            wal_gap=tally.wal_gap,
        )

    async def _replay_wal(self, row: Restore, volume: VolumeRestore) -> ReportFetch:
        """Restore a database from its WAL archive. Each attempt makes a new copy, which is recorded afterwards."""
        async with self._slots.hold_slot(_SLOT_TIMEOUT_S):
            done = await self._fetcher.schedules.replay_wal(row.stack, volume)
        outcome = await retry_until_committed(
            self._proposer, BeginFetch(row.id, volume.name, volume.attempts + 1, done.engine_name)
        )
        if isinstance(outcome, Refusal):
            raise VolumeBusy(outcome.message)
        return ReportFetch(
            row.id,
            volume.name,
            done.engine_name,
            is_fetched=True,
            until_s=done.until_s,
            warnings=tuple(done.warnings),
            migrations=done.migrations,
        )

    async def _carry_over_excluded_files(self, row: Restore, volume: VolumeRestore) -> ReportFetch:
        await self._fsm.watch.wait_until(lambda: not list_running_tasks(self._fsm.state, row))
        warnings = await self._fetcher.keep_excluded(row, volume)
        return ReportFetch(row.id, volume.name, volume.engine_name, has_kept=True, warnings=tuple(warnings))

    async def _load_dump(self, row: Restore, volume: VolumeRestore) -> ReportFetch:
        # The leader fails the restore if the database does not start.
        await self._fsm.watch.wait_until(lambda: self._fetcher.can_load_dump(row, volume))
        async with self._slots.hold_slot(_SLOT_TIMEOUT_S):
            warnings = await self._fetcher.load(row, volume)
        return ReportFetch(row.id, volume.name, volume.engine_name, is_loaded=True, warnings=tuple(warnings))


def _is_retryable(error: Exception, failures: int) -> bool:
    if isinstance(error, DumpFailed):
        # The database may have restarted during the load.
        return failures < MAX_FAILURES
    return isinstance(error, StoreError | VolumeBusy | VolumeUnreachable) and not isinstance(error, RepositoryDamaged)
