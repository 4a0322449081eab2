"""Runs one restore test: restores a backup as a cloned stack, and checks its services and databases.

Backup objects that the clone does not need are verified afterwards by reading them. If there is not enough capacity or
download budget for a clone, the data is verified in the same way.
"""

import trio
from msgspec.structs import replace

from api.dispatch.call import SharedApiServices
from api.http.errors import ApiError, NotFound, OtherOwnersPoint, Timeout, Unavailable
from api.restores.request_identity import make_system_call
from api.restores.submission import (
    LoadedRecoveryPoint,
    admit_and_commit_restore,
    load_recovery_point,
    make_restore,
)
from consensus.commands import CreateClone, RequestStackBackups
from consensus.log.feature_levels import GUARDED_BACKUPS
from consensus.model.clone import Clone, RestoreTestResult
from consensus.model.namespace import strip_namespace
from consensus.model.restore import Restore, RestoreStatus
from consensus.model.sizes_and_durations import format_size
from consensus.model.task import Task, TaskState
from consensus.queries.backups.restores import find_newest_restore, find_volume_key
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.namespace_ownership import belongs_to_current_owner
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.store.tables import list_keys
from hivemind.backups.dump_presets import find_dump_preset, is_database
from hivemind.backups.recovery_point_verifier import (
    CheckState,
    IsInRegistry,
    RecoveryPointVerifier,
    check_registry_images,
    select_objects_within_budget,
)
from hivemind.backups.restore_test_plan import MEMORY_RESERVE_BYTES, NoRoom, ResourceNeeds, plan_restore_test
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_opener import RepositoryOpener
from runtime.backups.restore.database_check import CHECK_DATABASE, DatabaseCheckRequest
from runtime.container_access import GatewayError
from runtime.node.resource_sample import NodeResourceSample
from runtime.stores.retries import StoreUnavailable
from runtime.stores.store import StoreError
from runtime.volumes.results import VolumeError

_WATCH_S = 2.0
_FIRST_UPLOAD_TIMEOUT_S = 60.0
_TEST_TIMEOUT_S = 86_400.0
_START_TIMEOUT_S = 1800.0
"""The timeout for the clone's services to start.

A migration has no deadline of its own, and may wait forever for internet access.
"""


class RestoreTestRun:
    """One restore test, which restores into `clone`. The caller must delete the clone afterwards."""

    def __init__(
        self,
        services: SharedApiServices,
        proposer: Proposer,
        is_in_registry: IsInRegistry | None,
        check_state: CheckState,
        clone: Clone,
    ) -> None:
        self._is_in_registry = is_in_registry
        self._read_state = check_state
        self._proposer = proposer
        self._services = services
        self._deps = services.deps
        self._fsm = services.deps.replica
        self._clone = clone

    async def run(self, wanted: str | None, limit_bytes: int | None) -> RestoreTestResult:
        """Run the test and return its result.

        `wanted` selects the recovery point, and `limit_bytes` is the download budget.
        """
        advice = f"`hivemind backup run {self._clone.source}` makes a new recovery point"
        of_other_owner = RestoreTestResult("skipped", f"the namespace had another owner at that time; {advice}")
        try:
            found = await load_recovery_point(
                make_system_call(self._services, self._clone.source), self._clone.source, wanted
            )
        except OtherOwnersPoint:
            return of_other_owner
        except ApiError as error:
            return _result_from_error(error, wanted)
        # Regardless of who requested it, a test runs on the nodes of the namespace's current owner, who also sees its
        # messages.
        if not belongs_to_current_owner(self._fsm.state, found.point.name, found.point.provenance):
            return of_other_owner
        try:
            result = await self._test_recovery_point(found, limit_bytes)
        except ApiError as error:
            result = _result_from_error(error, wanted)
        except StoreError as error:
            result = RestoreTestResult("skipped" if isinstance(error, StoreUnavailable) else "failed", str(error))
        if self._fsm.state.feature_level < GUARDED_BACKUPS:
            result = replace(result, total_bytes=0)
        return replace(result, point=found.point.id)

    async def _test_recovery_point(self, found: LoadedRecoveryPoint, limit_bytes: int | None) -> RestoreTestResult:
        # Open a fresh repository, so that no manifests are cached. `verify_images_and_wal` bypasses the cache for the
        # index files.
        deps = self._deps
        repository = RepositoryOpener(lambda: self._fsm.state, deps.unseal, deps.urls, deps.backup_cache).open()
        reader, stack = RecoveryPointVerifier(repository, found.point), self._clone.source
        await reader.list_and_check_objects(self._fsm.state)
        total_bytes, cursor = sum(reader.sizes.values()), get_stack_backup_state(self._fsm.state, stack).tests.cursor
        chosen = await trio.to_thread.run_sync(select_objects_within_budget, reader.sizes, cursor, limit_bytes)
        if chosen.cursor:
            await reader.verify_volume_data(chosen.names)
            message = (
                f"not started: the download budget allows {format_size(chosen.size_bytes)} of"
                f" {format_size(total_bytes)},"
                f" and the next tests read the rest; `hivemind backup verify {stack}` tests everything now"
            )
            result = RestoreTestResult("data_verified", message, cursor=chosen.cursor)
        else:
            try:
                result = await self._await_result_or_abort(await self._start_clone_restore(found))
                await reader.verify_host_paths_and_project()
            except NoRoom as error:
                await reader.verify_volume_data(chosen.names)
                result = RestoreTestResult("data_verified", f"read as a stream, and not started: {error}")
        if result.status in ("passed", "data_verified"):
            await reader.verify_images_and_wal(chosen.names)
            await self._verify_cluster_state_backup(repository)
            if self._is_in_registry and (
                doubts := await check_registry_images(found.point, found.contents, self._is_in_registry)
            ):
                result = replace(
                    result, status="data_verified", message="; ".join(filter(None, (result.message, *doubts)))
                )
        return replace(result, total_bytes=total_bytes)

    async def _verify_cluster_state_backup(self, repository: Repository) -> None:
        with trio.move_on_after(_FIRST_UPLOAD_TIMEOUT_S):
            await self._fsm.watch.wait_until(self._has_tried_state_upload)
        try:
            await self._read_state(repository)
        except RepositoryDamaged as error:
            await try_propose(self._proposer, RequestStackBackups((), with_state=True))
            raise RepositoryDamaged(f"the cluster state cannot be restored, and is uploaded again: {error}") from error

    def _has_tried_state_upload(self) -> bool:
        policy = self._fsm.state.backup_policy
        return policy is None or policy.uploads.stored_at_s is not None or bool(policy.uploads.error)

    async def _start_clone_restore(self, found: LoadedRecoveryPoint) -> str:
        """Start the restore. Return why only the data is restored, or "" if the stack's services are started too."""
        needs = ResourceNeeds(sum(each.size_bytes for each in found.volumes), await self._measure_production_memory())
        call = make_system_call(self._services, self._clone.namespace)
        contents, obstacle = await trio.to_thread.run_sync(
            plan_restore_test, call.state, self._clone, found.contents, needs, self._read_node_metrics()
        )
        row = make_restore(call, kind="test", source=found.source, contents=contents, volumes=found.volumes)
        await admit_and_commit_restore(call, row, [CreateClone(self._clone)])
        return obstacle

    def _list_running_tasks(self, namespace: str) -> list[Task]:
        state = self._fsm.state
        tasks = (task for app in list_keys(state, "apps", namespace) for task in state.list_app_tasks(app))
        return [task for task in tasks if task.status.state is TaskState.RUNNING]

    def _read_node_metrics(self) -> dict[str, NodeResourceSample]:
        members = self._deps.cluster.members().items()
        return {node_id: member.vitals for node_id, member in members if member.vitals}

    async def _measure_production_memory(self) -> dict[str, int]:
        used = {}
        for name, task in {
            strip_namespace(task.app): task for task in self._list_running_tasks(self._clone.source)
        }.items():
            try:
                used[name] = (await self._deps.containers.stats(task)).memory_bytes
            except GatewayError:
                continue  # Its declared resources are used instead.
        return used

    async def _await_result_or_abort(self, obstacle: str) -> RestoreTestResult:
        result = RestoreTestResult("skipped", "the test did not finish within a day")

        async def watch() -> None:
            nonlocal result
            while not (danger := self._find_abort_reason()):  # noqa: ASYNC110 (vitals come by gossip)
                await trio.sleep(_WATCH_S)
            result = RestoreTestResult("skipped", f"the test was stopped, because {danger}")
            nursery.cancel_scope.cancel()

        with trio.move_on_after(_TEST_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(watch)
                result = await self._evaluate_restore(await self._wait_for_restore(), obstacle)
                nursery.cancel_scope.cancel()
        return result

    def _find_abort_reason(self) -> str:
        state, vitals = self._fsm.state, self._read_node_metrics()
        row = find_newest_restore(state, self._clone.namespace)
        for each in () if row is None else row.volumes:
            if each.node_id and is_node_lost_or_removed(state, each.node_id):
                return f"node {each.node_id} is down"
        for task in self._list_running_tasks(self._clone.namespace):
            if (load := vitals.get(task.node_id or "")) and load.memory_available_bytes < MEMORY_RESERVE_BYTES:
                return f"node {task.node_id} is low on memory"
        return ""

    async def _wait_for_restore(self) -> Restore | None:
        """Wait for the restore to finish, or for its services to time out, and return its row.

        Returns None if the restore was deleted.
        """
        while (row := find_newest_restore(self._fsm.state, self._clone.namespace)) and not row.status.is_final:
            with trio.move_on_after(_START_TIMEOUT_S) as patience:
                while self._fsm.state.restores.get(row.id) == row:
                    await self._fsm.wait_for_change(restores=self._fsm.state.restores)
            if patience.cancelled_caught and row.status is RestoreStatus.STARTING:
                return replace(row, message="the services did not become healthy in time")
        return row

    async def _evaluate_restore(self, row: Restore | None, obstacle: str) -> RestoreTestResult:
        if row is None or row.status is RestoreStatus.CANCELLED:
            return RestoreTestResult("skipped", "the test was cancelled")
        if (row.status is RestoreStatus.FAILED and not row.failures) or self._has_failed_database(row):
            return RestoreTestResult("failed", row.message)
        gaps = [f"not started: {obstacle}"] if obstacle else []
        if row.status is not RestoreStatus.SUCCEEDED:
            gaps.append(f"not started without outbound traffic: {row.message}")
        for volume in row.volumes:
            key = find_volume_key(self._fsm.state, row.stack, volume.name)
            # Loading a dump has already read all of its data.
            dump = None if volume.source == "dump" else find_dump_preset(self._fsm.state, key)
            if dump is None or dump.app is None or dump.preset is None:
                continue
            try:
                check = DatabaseCheckRequest(key, dump.app, dump.preset)
                if damage := await self._deps.nodes.call(volume.node_id, CHECK_DATABASE, check):
                    return RestoreTestResult("failed", f"database {dump.app} cannot be read completely: {damage}")
            except VolumeError as error:
                gaps.append(f"database {dump.app} was not checked: {error}")
        has_failed = row.status is not RestoreStatus.SUCCEEDED and self._fsm.state.feature_level >= GUARDED_BACKUPS
        return RestoreTestResult("data_verified" if gaps else "passed", "; ".join(gaps), has_failed_start=has_failed)

    def _has_failed_database(self, row: Restore) -> bool:
        """Return whether a database failed to start.

        Other services do not count, because they may fail for lack of internet access. A failure that names no replica
        does not count either, because it means that no node was found for the database.
        """
        apps = (
            find_row_by_name(self._fsm.state, "apps", row.stack, each.name) for each in row.failures if each.replicas
        )
        return any(app is not None and is_database(app.spec) for app in apps)


def _result_from_error(error: ApiError, wanted: str | None) -> RestoreTestResult:
    says_nothing = isinstance(error, Unavailable | Timeout) or (isinstance(error, NotFound) and wanted)
    return RestoreTestResult("skipped" if says_nothing else "failed", error.message)
