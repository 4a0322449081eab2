"""Runs one backup of a stack, which creates a recovery point, and then prunes expired points."""

import shlex
from collections.abc import Awaitable, Callable, Iterable, Mapping

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.log.feature_levels import PROJECT_SNAPSHOTS, SELECTED_FILES
from consensus.model.backup import Dump
from consensus.model.backup_policy import PointReport, PointRun
from consensus.model.backup_selection import list_exclusion_patterns
from consensus.model.cluster_image import ImageVersion
from consensus.model.moment import Moment
from consensus.model.namespace import strip_namespace
from consensus.model.recovery_point import RecoveryPoint, SavedImage, VolumeEntry
from consensus.model.secret import SecretUnavailable
from consensus.model.sizes_and_durations import duration_s
from consensus.model.stack_backup_contents import StackContents, encode_contents
from consensus.queries.backups import stack_backups
from consensus.queries.backups.host_path_backups import locate_included_host_paths
from consensus.queries.backups.restore_test_budget import compute_download_limit_bytes
from consensus.queries.backups.restores import format_digest_reference, may_prune_recovery_points
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from consensus.queries.namespace_ownership import get_ownership_id
from consensus.queries.operations.operation_conflicts import explain_backup_delay
from consensus.queries.volumes.architecture_warnings import find_architecture
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from consensus.store.tables import list_keys
from hivemind.backups.consistent_capture import StackCapture
from hivemind.backups.retention_safeguards import list_points_exempt_from_pruning, warn_of_shrinkage
from hivemind.backups.site_files import OmittedFiles
from runtime.backups.capture.rpcs import CHECK_PATH
from runtime.backups.repository.integrity_findings import IntegrityFindings
from runtime.backups.repository.repository import Repository
from runtime.backups.repository_opener import RepositoryOpener
from runtime.peers.rpc import NodeRpc
from runtime.preloading import preloaded
from runtime.stores.store import StoreError
from runtime.volumes.results import VolumeBusy, VolumeError, VolumeNotHere, VolumeUnreachable
lazy from hivemind.backups.dump_presets import find_dump_preset
lazy from hivemind.backups.images import StackImageBackup
lazy from hivemind.backups.inventory_recording import record_inventory

_DEPLOY_WAIT_S = 600.0
_DUMPS_IN_A_ROW = 7
"""While a database is being backed up as a dump, only every Nth backup tries a freeze and file copy again.

A failed attempt wastes an upload of the database's files.
"""
_MAX_MESSAGE_CHARACTERS = 2000
_MAX_GAPS = 1000


class BackupRunDeps(Struct, frozen=True, kw_only=True):
    """The dependencies of a stack backup.

    `collect` blocks, and raises SecretUnavailable. `store_images` and `add_project` raise StoreError.
    """

    fsm: StateMachine
    nodes: NodeRpc
    repositories: RepositoryOpener
    collect: Callable[[State, str], StackContents]
    store_images: Callable[[Repository, Iterable[ImageVersion]], Awaitable[None]]
    add_project: Callable[[Repository, RecoveryPoint, bytes], Awaitable[tuple[RecoveryPoint, str]]]
    find_omitted_files: Callable[[str], Awaitable[OmittedFiles]]


class StackBackupRun:
    """Executes one stack backup that the cluster has recorded as running.

    Attributes:
        findings: the result of the repository check that `prune` performs, even when deleting is not allowed. None if
            no check was done. `create_recovery_point` calls `prune` once the recovery point is stored.
    """

    def __init__(self, deps: BackupRunDeps, stack: str, run: PointRun) -> None:
        self.findings: IntegrityFindings | None = None
        self._deps = deps
        self._stack = stack
        self._run = run
        self._is_stored = False
        self._had_workloads = bool(stack_backups.list_workloads(deps.fsm.state, stack))

    async def create_recovery_point(self) -> PointReport:
        try:
            report = await self._capture_and_store()
        except (VolumeBusy, VolumeUnreachable, SecretUnavailable) as error:
            report = PointReport(error=str(error), is_interrupted=True)
        except (VolumeError, StoreError) as error:
            report = PointReport(error=str(error))
        return replace(
            report, error=report.error[:_MAX_MESSAGE_CHARACTERS], warning=report.warning[:_MAX_MESSAGE_CHARACTERS]
        )

    async def prune(self) -> str:
        """Delete expired points and the leftovers of failed backups, and set `findings`. Return a warning, or ""."""
        fsm, stack, warnings = self._deps.fsm, self._stack, list[str]()
        if fsm.state.backup_policy is None:
            return ""
        is_pruned = False
        try:
            is_pruned = await self._delete_expired_points(warnings)
        except StoreError as error:
            warnings.append(f"expired recovery points were not deleted: {error}")
        if self._is_stored and not is_pruned:
            await self._repair_restic_index(warnings)
        try:
            if stack_backups.is_covered_by_policy(fsm.state, stack):
                self.findings = await self._deps.repositories.open().survey(
                    stack, before_s=self._run.started_at_s, is_doubtful=_has_test_failed_since_backup(fsm.state, stack)
                )
        except StoreError as error:
            warnings.append(f"the recovery points were not checked: {error}")
        return "; ".join(filter(None, warnings))

    async def _repair_restic_index(self, warnings: list[str]) -> None:
        """Repair restic's index, so that restic does not look for the new point's data in damaged packs."""
        try:
            repository = self._deps.repositories.open()
            if repository.writes_restic and not repository.is_append_only:
                await repository.repair_index(self._stack, at_s=self._run.started_at_s)
        except StoreError as error:
            if not any(str(error) in each for each in warnings):
                warnings.append(f"restic's index was not checked: {error}")

    async def _delete_expired_points(self, warnings: list[str]) -> bool:
        """Prune the stack unless its retention is paused. Returns whether it was pruned."""
        fsm, stack, began_s = self._deps.fsm, self._stack, self._run.started_at_s
        repository, row = self._deps.repositories.open(), stack_backups.get_stack_backup_state(fsm.state, stack)
        # If the stack was deleted during this backup, the state has no record of the failure.
        failed = row.failed_recovery_point_ids | (set() if self._is_stored else {self._run.point})
        await repository.record_failures(stack, failed)
        if (policy := fsm.state.backup_policy) is None or not stack_backups.is_covered_by_policy(fsm.state, stack):
            return False
        points = (await repository.list_points(stack, repository.incarnation)).points
        warnings.append(warn_of_shrinkage(points) if points and points[0].id == self._run.point else "")
        if not repository.is_append_only and may_prune_recovery_points(fsm.state, stack, clock.now_s()):
            keep = policy.settings.keep
            protect = list_points_exempt_from_pruning(
                fsm.state, stack, points, clock.expiry_s(began_s), clock.get_steps()
            )
            pruned = await repository.prune(stack, keep, before_s=began_s, protect=protect, failed=failed)
            warnings.append(pruned.warning)
            return True
        return False

    async def _should_verify_reused_data(self, repository: Repository) -> bool:
        """Return whether this backup must verify the stored data that it reuses.

        Backups always replace the pack files that a restore test has marked as damaged. But a failing test stops early,
        so the packs that it did not read may be damaged too. Those are verified only if that fits into the download
        budget of one test.
        """
        state, stack = self._deps.fsm.state, self._stack
        if not _has_test_failed_since_backup(state, stack):
            return False
        if not repository.writes_restic:
            # The old repository format cannot mark damage, and re-uploads everything instead of downloading it.
            return True
        row = stack_backups.get_stack_backup_state(state, stack)
        limit_bytes = compute_download_limit_bytes(state, row, clock.now_s())
        points = (await repository.list_points(stack, repository.incarnation)).points
        fits = limit_bytes is None or all(each.stored_bytes <= limit_bytes for each in points[:1])
        return fits and await repository.has_marked_damage(stack)

    @preloaded
    async def _capture_and_store(self) -> PointReport:
        fsm, stack, repository = self._deps.fsm, self._stack, self._deps.repositories.open()
        paths, unread = await self._locate_readable_host_paths()
        copies, excludes = _map_live_volume_copies(fsm.state, stack), _map_exclude_patterns(fsm.state, stack, paths)
        capture, too_busy = self._plan_capture(fsm.state, paths)
        await repository.claim_own_folder()
        row = stack_backups.get_stack_backup_state(fsm.state, stack)
        await repository.record_failures(stack, row.failed_recovery_point_ids)
        if (previous := row.last_good if row.lost is None else row.lost.result) is not None:
            await repository.mark_missing_point_as_orphan(stack, previous.point)
        await capture.open(too_busy, excludes, is_full=await self._should_verify_reused_data(repository))
        with trio.move_on_after(_DEPLOY_WAIT_S):
            await fsm.watch.wait_until(lambda: not explain_backup_delay(fsm.state, stack))
        # A deploy may have come after the run's start. Below feature level 9, runs have no log index.
        index = fsm.api_index if self._run.started_index else 0
        state, moment = fsm.state, Moment(max(self._run.started_at_s, clock.now_s()), index)
        self._require_stack_unchanged(state, copies)
        await capture.capture()
        self._require_stack_unchanged(state, copies)
        contents = await trio.to_thread.run_sync(self._deps.collect, state, stack)
        point = self._make_initial_point(state, repository, moment, unread)
        del state
        volumes = _tag_entries_with_database_app(contents, await capture.finish_and_list_entries())
        volumes = tuple(replace(each, architecture=find_architecture(fsm.state, each.node)) for each in volumes)
        omitted = await self._deps.find_omitted_files(stack)
        point = replace(point, uncovered=point.uncovered | omitted.gaps)
        versions, flaws = [version for image in contents.images for version in image.versions], list(capture.flaws)
        try:
            await self._deps.store_images(repository, versions)
        except StoreError as error:
            # Keep the data anyway, because an image can be rebuilt.
            flaws.append(str(error))
        outside = StackImageBackup(self._deps.nodes, fsm.state, contents)
        await outside.store(repository)
        images = (*_list_cluster_registry_images(contents, by_name=repository.writes_restic), *outside.saved)
        point = replace(point, uncovered=point.uncovered | outside.gaps, covers_images=repository.writes_restic)
        point = replace(point, volumes=volumes, images=images, tenant=contents.tenant, complete=not flaws)
        encoded, project_warning = await trio.to_thread.run_sync(encode_contents, contents), ""
        if repository.writes_restic and fsm.state.feature_level >= PROJECT_SNAPSHOTS:
            point, project_warning = await self._deps.add_project(repository, point, encoded)
        point = await repository.write_point(point, encoded)
        self._is_stored = True
        warnings = [*(text for each in volumes for text in (each.warning, each.data.warning))]
        warnings += [await self._record_inventory(repository), await self.prune(), *contents.warnings, project_warning]
        return PointReport(
            # A missing host path does not make the point incomplete, so that a restore of the volumes still chooses it.
            error="; ".join([*flaws, *(f"host path {path} was not backed up: {why}" for path, why in unread.items())]),
            omission=omitted.message,
            host_paths=paths,
            is_stored=True,
            warning="; ".join(dict.fromkeys(filter(None, warnings))),
            volumes={each.name: each.consistency for each in volumes},
            has_workloads=bool(contents.apps or contents.jobs),
            uncovered=dict(list(point.uncovered.items())[:_MAX_GAPS]) if point.covers_images else {},
            images=tuple(dict.fromkeys(each.name for each in outside.saved)),
            size_bytes=point.size_bytes,
            added_bytes=point.added_bytes,
        )

    async def _record_inventory(self, repository: Repository) -> str:
        """Add the new recovery point to the inventory. Return a warning, or ""."""
        try:
            await record_inventory(repository, self._deps.fsm.state, wal_of=[self._stack])
        except StoreError as error:
            return f"the inventory was not written: {error}"
        return ""

    async def _locate_readable_host_paths(self) -> tuple[dict[str, str], dict[str, str]]:
        """Check the included host paths. Return the node of each readable path, and the error for each other path."""
        state = self._deps.fsm.state
        homes, unread = locate_included_host_paths(
            state, stack_backups.get_stack_backup_state(state, self._stack), clock.now_s()
        )
        for path, node_id in homes.items():
            try:
                await self._deps.nodes.call(node_id, CHECK_PATH, path)
            except VolumeError as error:
                unread[path] = f"on node {node_id}, {str(error).removeprefix(f'host path {path}: ')}"
                if not isinstance(error, VolumeUnreachable):
                    command = f"hivemind backup set {self._stack} --no-include {shlex.quote(path)}"
                    unread[path] += f". If the stack no longer uses it, run `{command}`"
        return {path: node_id for path, node_id in homes.items() if path not in unread}, unread

    def _plan_capture(self, state: State, paths: Mapping[str, str]) -> tuple[StackCapture, list[str]]:
        """Return the `StackCapture` for this backup, and the volumes to dump without first trying a freeze."""
        stack = self._stack
        if delay := explain_backup_delay(state, stack):
            raise VolumeError(f"it cannot start, because it is still {delay}")
        homes, dumps, row = dict(paths), dict[str, Dump](), stack_backups.get_stack_backup_state(state, stack)
        for volume in stack_backups.list_volumes_to_back_up(state, stack):
            if problem := stack_backups.explain_unreadable_volume(state, volume):
                raise VolumeNotHere(problem)
            homes[volume.name] = volume.node_id or ""
            if dump := find_dump_preset(state, volume.name):
                dumps[volume.name] = dump
        last = row.last.report.volumes if row.last is not None and self._run.number % _DUMPS_IN_A_ROW else {}
        too_busy = [name for name in dumps if last.get(strip_namespace(name)) == "dump" and not is_in_pool(state, name)]
        limit_s = duration_s(row.settings.max_freeze)
        return StackCapture(self._deps.nodes, stack, self._run.point, homes, dumps, limit_s), too_busy

    def _require_stack_unchanged(self, before: State, copies: Mapping[str, object]) -> None:
        """Raise VolumeBusy if the stack has changed since the state `before`.

        The specs and secrets in `before` are stored with the backup, so they must match the captured data.
        """
        state, stack = self._deps.fsm.state, self._stack
        if delay := explain_backup_delay(state, stack):
            raise VolumeBusy(f"it was interrupted, and is {delay}")
        is_deployed = find_newest_deploy(state, stack) != find_newest_deploy(before, stack)
        is_deployed |= not _list_deployments_with_hooks(state, stack) <= _list_deployments_with_hooks(before, stack)
        is_removed = self._had_workloads and not stack_backups.list_workloads(state, stack)
        if is_deployed or is_removed or _map_live_volume_copies(state, stack) != copies:
            raise VolumeBusy("the stack changed during the backup")

    def _make_initial_point(
        self, state: State, repository: Repository, moment: Moment, unread: dict[str, str]
    ) -> RecoveryPoint:
        stack, settings = self._stack, stack_backups.get_stack_backup_state(state, self._stack).settings
        excluded = {name: "excluded" for name in settings.exclude if ":" not in name}
        for name, patterns in _map_exclude_patterns(state, stack, settings.included_host_paths).items():
            excluded[f"{', '.join(patterns)} in {name if name.startswith('/') else strip_namespace(name)}"] = "excluded"
        uncovered = dict(stack_backups.list_data_not_backed_up(state, stack, read_only=True))
        return RecoveryPoint(
            id=self._run.point,
            incarnation=repository.incarnation,
            name=stack,
            number=self._run.number,
            at_s=moment.at_s,
            index=moment.index,
            ownership=get_ownership_id(state, stack),
            uncovered=uncovered | excluded | unread,
        )


def _list_cluster_registry_images(contents: StackContents, *, by_name: bool) -> tuple[str | SavedImage, ...]:
    versions = {format_digest_reference(image, each): each for image in contents.images for each in image.versions}
    if by_name:
        return tuple(SavedImage(name=name, blobs=tuple(each.blobs)) for name, each in versions.items() if each.blobs)
    return tuple(sorted({digest for each in versions.values() for digest in each.blobs}))


def _has_test_failed_since_backup(state: State, stack: str) -> bool:
    """Return whether a restore test has failed since the last successful backup."""
    row = stack_backups.get_stack_backup_state(state, stack)
    if row.tests.last is None or row.tests.last.status != "failed":
        return False
    return row.last_good is None or row.last_good.started_at_s <= (row.tests.ended_at_s or 0.0)


def _map_exclude_patterns(state: State, stack: str, paths: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return the exclude patterns of each volume key and host path."""
    exclusions, volumes = (
        stack_backups.get_stack_backup_state(state, stack).settings.exclude,
        stack_backups.list_volumes_to_back_up(state, stack),
    )
    found = {each.name: stack_backups.list_exclude_patterns(state, each) for each in volumes}
    found |= {path: list_exclusion_patterns(exclusions, path) for path in sorted(paths)}
    return {name: patterns for name, patterns in found.items() if patterns and state.feature_level >= SELECTED_FILES}


def _map_live_volume_copies(state: State, stack: str) -> dict[str, object]:
    volumes = stack_backups.list_volumes_to_back_up(state, stack)
    return {each.name: find_live_copy(state, each.name, each.node_id) for each in volumes}


def _list_deployments_with_hooks(state: State, stack: str) -> set[str]:
    """Return the IDs of the stack's deployments that have run hooks.

    Such a deployment may start and finish entirely during a backup.
    """
    rows = (state.deployments[key] for key in list_keys(state, "deployments", stack))
    return {each.id for each in rows if each.hook_runs}


def _tag_entries_with_database_app(contents: StackContents, entries: Iterable[VolumeEntry]) -> tuple[VolumeEntry, ...]:
    """Record, in the entry of each managed database's volume, the app whose image will replay its WAL."""
    apps = {strip_namespace(data.volume): app for app, data in contents.databases.items()}
    return tuple(replace(each, app=each.app or apps.get(each.name, "")) for each in entries)
