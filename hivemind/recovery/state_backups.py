"""A leader task that continuously backs up the cluster's state and images to the backup repository."""

import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import structlog
import trio

from consensus import clock
from consensus.commands import RecordStateUpload
from consensus.model.alert import AlertKind, Severity
from consensus.model.backup_policy import StackBackup
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.backups.stack_backups import (
    compute_next_backup_s,
    explain_exposed_repository,
    is_covered_by_policy,
)
from consensus.replica.background_proposals import retry_until_committed, try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from consensus.store.tables import list_keys
from hivemind.credentials.sealing import MemberKeys
from hivemind.recovery import user_changes
from runtime.backups.clusters import saved_states
from runtime.backups.clusters.incarnations import SAVE_INTERVAL_S, detect_duplicate_running_cluster
from runtime.backups.clusters.saved_states import ClusterLineage, Incarnation, SavedState
from runtime.backups.repository.repository import Repository
from runtime.preloading import preloaded
from runtime.registry.cluster_store import Content
from runtime.registry.maintenance_plan import is_orphaned
from runtime.stores.store import StoreError
from runtime.supervision.restarts import run_with_restarts
lazy from hivemind.backups.inventory_recording import record_inventory
lazy from runtime.backups.registry_images import prune_image_blobs, upload_image_blobs
lazy from runtime.backups.repository.image_blobs import ImageBlobReader

log = structlog.get_logger()

BATCH_INTERVAL_S = 30.0
"""How long changes are batched, so that a busy cluster does not upload its state continuously."""
REPOSITORY_CHECK_INTERVAL_S = 300.0
"""How often to check the repository for another running copy of this cluster, and for missing saved states."""
_BASE_BACKUP_DELAY_S = 10.0
_STATE, _IMAGES = "cluster.state", "cluster.images"
_PRUNING = "cluster.retention"
_RESUMED_FAILURES = 7 * 24
"""The number of consecutive failures up to which a backup's partial uploads are kept, so that a retry can reuse them.

Retries are hourly, so this is a week.
"""


class StateBackupUploader:
    """Uploads the cluster's state and images, and prunes old ones.

    `open_repository` opens the backup policy's repository. `settings` are the daemon settings to save with the state.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        open_repository: Callable[[], Repository],
        content: Content,
        member_keys: MemberKeys,
        settings: Mapping[str, str],
    ) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._open = open_repository
        self._content = content
        self._member_keys = member_keys
        self._settings = dict(settings)
        self._failing: set[str] = set()
        self._due_s = self._wal_due_s = -math.inf

    async def run_as_leader(self, _term: int) -> None:
        """Run until cancelled, restarting whenever the backup policy's repository or credentials change."""
        while True:
            access = self._get_repository_access()
            async with trio.open_nursery() as nursery:
                if access is None:
                    await self._set_alert(AlertKind.TARGET_SHARED, _STATE, None)
                    for subject in (_STATE, _IMAGES, _PRUNING):
                        await self._set_alert(AlertKind.BACKUP_FAILED, subject, None)
                else:
                    nursery.start_soon(run_with_restarts, "state", self._back_up_state_forever)
                    nursery.start_soon(run_with_restarts, "images", self._back_up_images_forever)
                    nursery.start_soon(run_with_restarts, "base backups", self._record_base_backups_forever)
                    nursery.start_soon(run_with_restarts, "retention", self._prune_forever)
                    nursery.start_soon(run_with_restarts, "other clusters", self._watch_for_duplicate_clusters)
                    nursery.start_soon(run_with_restarts, "saved states", self._watch_for_missing_states)
                await self._fsm.watch.wait_until(partial(self._has_repository_changed, access))
                nursery.cancel_scope.cancel()

    def _get_repository_access(self) -> object:
        policy = self._fsm.state.backup_policy
        return None if policy is None else policy.access

    def _has_repository_changed(self, access: object) -> bool:
        return self._get_repository_access() != access

    def _find_requested_upload_number(self) -> int:
        """Return the number of the upload that `backup run` is waiting for, or 0 if there is none."""
        policy = self._fsm.state.backup_policy
        return policy.uploads.requested if policy and policy.uploads.requested > policy.uploads.handled else 0

    def _get_cluster_lineage(self) -> ClusterLineage:
        assert self._fsm.state.cluster is not None
        return ClusterLineage.of(self._fsm.state.cluster)

    async def _back_up_state_forever(self) -> None:
        before, self._due_s = user_changes.select_user_declared_tables(self._fsm.state), -math.inf
        while True:
            now, request = (
                user_changes.select_user_declared_tables(self._fsm.state),
                self._find_requested_upload_number(),
            )
            if exposure := explain_exposed_repository(self._fsm.state):
                await self._report_backups_paused(exposure, request)
            elif (
                request
                or trio.current_time() >= self._due_s
                or user_changes.has_user_declared_data_changed(before, now)
            ):
                self._due_s = trio.current_time() + SAVE_INTERVAL_S
                if error := await self._run_and_alert_on_repeated_error(
                    _STATE, "the cluster state cannot be backed up", self._save_state
                ):
                    self._due_s = -math.inf
                await retry_until_committed(self._proposer, RecordStateUpload(request, error))
            before = now
            with trio.move_on_after(BATCH_INTERVAL_S):
                await self._fsm.watch.wait_until(self._find_requested_upload_number)

    async def _report_backups_paused(self, reason: str, request: int) -> None:
        self._due_s = -math.inf
        await self._set_alert(AlertKind.BACKUP_FAILED, _STATE, ObservedProblem(Severity.WARNING, "cluster", reason))
        if (policy := self._fsm.state.backup_policy) is not None and (request or policy.uploads.error != reason):
            await retry_until_committed(self._proposer, RecordStateUpload(request, reason))

    @preloaded
    async def _save_state(self) -> None:
        if exposure := explain_exposed_repository(self._fsm.state):
            raise StoreError(exposure)
        # Read the state and the keys together, because a key rotation could otherwise come between them.
        encode, keys, at_s = self._fsm.image(), tuple(self._member_keys.all), clock.now_s()
        compressed = await trio.to_thread.run_sync(lambda: saved_states.compress(encode()))
        saved = SavedState(compressed=compressed, member_keys=keys, settings=self._settings)
        await saved_states.write_state(self._open(), self._get_cluster_lineage(), saved, at_s)
        # A busy cluster saves its state twice a minute, which is too often for listing all WAL archives.
        lists_wal = self._find_requested_upload_number() or trio.current_time() >= self._wal_due_s
        await record_inventory(self._open(), self._fsm.state, wal_of=None if lists_wal else ())
        if lists_wal:
            self._wal_due_s = trio.current_time() + SAVE_INTERVAL_S / 2

    async def _record_base_backups_forever(self) -> None:
        """Write another inventory after each backup of a database, whose node archives the base backup's WAL later."""
        rows = self._fsm.state.stack_backups
        while True:
            await self._fsm.wait_for_change(stack_backups=rows)
            before, rows = rows, self._fsm.state.stack_backups
            stacks = [
                stack
                for stack in sorted(rows.diff(before))
                if stack in rows
                and rows[stack].last_good != (before[stack].last_good if stack in before else None)
                and any(list_keys(self._fsm.state, "databases", stack))
            ]
            if not stacks:
                continue
            await trio.sleep(_BASE_BACKUP_DELAY_S)
            try:
                await record_inventory(self._open(), self._fsm.state, wal_of=stacks)
            except StoreError as error:
                # No alert here: the next state upload writes an inventory too, and raises one.
                log.info("inventory_not_written", reason=str(error))

    async def _back_up_images_forever(self) -> None:
        while True:
            images = self._fsm.state.cluster_images
            error = await self._run_and_alert_on_repeated_error(
                _IMAGES, "the cluster's images cannot be backed up", self._save_images
            )
            await trio.sleep(BATCH_INTERVAL_S)
            with trio.move_on_after(REPOSITORY_CHECK_INTERVAL_S if error else SAVE_INTERVAL_S):
                await self._fsm.wait_for_change(cluster_images=images)

    async def _save_images(self) -> None:
        state = self._fsm.state
        versions = (each for row in state.cluster_images.values() for each in row.versions)
        await upload_image_blobs(
            self._open(), self._content, [each for each in versions if not is_orphaned(state, each)]
        )

    async def _prune_forever(self) -> None:
        while True:
            await trio.sleep(SAVE_INTERVAL_S)
            await self._run_and_alert_on_repeated_error(
                _PRUNING, "old cluster states and images cannot be deleted", self._prune
            )

    async def _prune(self) -> None:
        repository, backups, images = self._open(), self._fsm.state.stack_backups, self._fsm.state.cluster_images
        if repository.is_append_only:
            return
        points = await repository.list_own_points_strictly()
        await saved_states.prune_states(repository, [point.at_s for point in points])
        needed = {digest for point in points for digest in point.image_blobs}
        needed.update(digest for row in images.values() for each in row.versions for digest in each.blobs)

        def is_needed(digest: str) -> bool:
            state = self._fsm.state
            return digest in needed or state.stack_backups is not backups or state.cluster_images is not images

        # Do not prune during a backup, whose recovery point is not listed yet, or while a failed upload may still be
        # resumed.
        state = self._fsm.state
        if not any(row.running or _will_backup_be_retried(state, row) for row in backups.values()):
            await ImageBlobReader(repository).require_blobs_present(points)
            await prune_image_blobs(repository, self._content, is_needed)

    async def _watch_for_duplicate_clusters(self) -> None:
        while True:
            try:
                problem = detect_duplicate_running_cluster(
                    self._get_cluster_lineage(), await self._list_other_clusters(), clock.now_s()
                )
            except StoreError as error:
                # No alert here: the upload tasks already raise one for an unreachable repository.
                log.info("other_clusters_not_checked", reason=str(error))
            else:
                if (
                    problem is not None
                    and AlertKind.TARGET_SHARED.get_lifecycle_id(_STATE) not in self._fsm.state.alerts
                ):
                    # Upload a new state, so that the other cluster sees that this one is running.
                    self._due_s = -math.inf
                await self._set_alert(AlertKind.TARGET_SHARED, _STATE, problem)
            await trio.sleep(REPOSITORY_CHECK_INTERVAL_S)

    async def _watch_for_missing_states(self) -> None:
        while True:
            await trio.sleep(REPOSITORY_CHECK_INTERVAL_S)
            try:
                repository = self._open()
                if not await saved_states.list_state_times_s(repository, repository.incarnation, exact=False):
                    self._due_s = -math.inf
            except StoreError as error:
                # No alert here: the upload tasks already raise one for an unreachable repository.
                log.info("saved_states_not_checked", reason=str(error))

    async def _list_other_clusters(self) -> list[Incarnation]:
        repository = self._open()
        others = set(await repository.list_incarnations()) - {repository.incarnation}
        found = [await saved_states.read_incarnation(repository, each, exact=False) for each in others]
        return [each for each in found if each is not None]

    async def _run_and_alert_on_repeated_error(
        self, subject: str, headline: str, work: Callable[[], Awaitable[None]]
    ) -> str:
        """Run `work`, and return its error message or "". The second consecutive error raises an alert."""
        try:
            await work()
        except StoreError as error:
            log.warning("cluster_backup_failed", subject=subject, reason=str(error))
            if subject in self._failing:
                problem = ObservedProblem(Severity.WARNING, "cluster", f"{headline}: {error}")
                await self._set_alert(AlertKind.BACKUP_FAILED, subject, problem)
            self._failing.add(subject)
            return str(error)
        self._failing.discard(subject)
        await self._set_alert(AlertKind.BACKUP_FAILED, subject, None)
        return ""

    async def _set_alert(self, kind: AlertKind, subject: str, problem: ObservedProblem | None) -> None:
        await try_propose_all(self._proposer, reconcile_alert(self._fsm.state, kind, subject, problem, clock.now_s()))


def _will_backup_be_retried(state: State, row: StackBackup) -> bool:
    has_failed = row.last is not None and not row.last.report.is_stored and row.failures < _RESUMED_FAILURES
    return (
        has_failed
        and is_covered_by_policy(state, row.stack)
        and compute_next_backup_s(state, row.stack, clock.now_s()) < math.inf
    )
