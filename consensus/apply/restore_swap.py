"""The atomic step of a stack restore that swaps in the restored objects and data while the stack is stopped.

It is one batch, so it takes effect completely or not at all. The batch starts with `BeginSwap` and ends with
`FinishSwap`. Between them are the ordinary commands for secrets, volumes, apps and jobs.
"""

from collections.abc import Iterator

from msgspec import UNSET
from msgspec.structs import replace

from consensus.apply import (
    cluster_image,
    content_drift,
    database_reports,
    host_path_move,
    migration_records,
    rollout,
    stack_deploy,
    stack_rendering,
    stack_restore,
    stack_state,
    volume_data_replacement,
)
from consensus.apply.draft import Draft
from consensus.apply.mount_sources import restore_sources
from consensus.apply.pauses import infer_pauses, store_pauses
from consensus.apply.stack_objects import list_stack_members
from consensus.apply.task import delete_task_record
from consensus.commands import BeginSwap, FinishSwap, PushImage
from consensus.log.feature_levels import PAUSES, STACK_STATES
from consensus.model.anonymous_volume import AnonymousMount, AppVolumes
from consensus.model.app import App, StoppedApp
from consensus.model.backup_policy import StackBackup, StackBackupSettings
from consensus.model.backup_selection import split_node_and_path
from consensus.model.migration_record import MigrationRecords, rewind_records
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import Person
from consensus.model.restore import Restore, RestoreStatus, VolumeRestore
from consensus.model.stack_backup_contents import StackContents
from consensus.model.stack_checkpoint import StackCheckpoint
from consensus.model.volume import ServerAccess, Volume
from consensus.model.volume_copies import Undo, copy_id
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict
from consensus.queries.apps.dependencies import is_app_stopped, is_migration, list_transitive_dependencies
from consensus.queries.backups import restores
from consensus.queries.backups.host_path_backups import list_stranded_host_volumes
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.copy_records import find_live_copy, is_node_lost_or_removed
from consensus.queries.volumes.databases import find_line_migrations
from consensus.store.state import State
from consensus.store.tables import list_keys

_COPIED_TABLES = ("apps", "jobs", "services", "volumes", "secrets", "config_files", "cluster_images")


def begin(draft: Draft, command: BeginSwap) -> AnyOutcome:
    if isinstance(row := stack_restore.find_unfinished_restore(draft, command.id, command.version), Refusal):
        return row
    if row.kind != "cluster" and (obstacle := stack_restore.explain_restore_blocker(draft.state, row)):
        return conflict(obstacle)
    draft.put(replace(row, is_swapping=True))
    if row.has_only_data:
        # No specs replace those of a half-finished deploy, so it must finish or roll back once the services restart.
        return Done()
    # End any rollouts: they, or their automatic rollback, would run other code on the restored data.
    reason = f"superseded by restore {row.number}"
    stack_deploy.fail_deploy_for_restore(draft, row.stack, reason, row.number)
    for key in list_keys(draft.state, "apps", row.stack):
        if strip_namespace(key) not in row.spared:
            rollout.abandon_deployments(draft, draft.state.apps[key], reason)
    if row.contents is None:
        return Done()
    if row.stack in draft.state.last_deploys:
        draft.delete(StackCheckpoint, row.stack)
    for each in row.volumes:
        # The restored data may be from another major version, which its server will report.
        database_reports.reset_for_deleted_volume(draft, restores.find_volume_key(draft.state, row.stack, each.name))
    return _tag_restored_images(draft, row.contents.objects) or Done()


def _tag_restored_images(draft: Draft, wanted: StackContents) -> Refusal | None:
    for image in wanted.images:
        version, present = image.current, draft.state.find_registry_image(image.name, wanted.namespace)
        if version is None or (present is not None and present.digest == version.digest):
            continue
        # The image is missing only in a dry run, which does not load it.
        held = (
            draft.state.find_registry_image(restores.format_digest_reference(image, version), wanted.namespace)
            or version
        )
        if isinstance(
            outcome := cluster_image.record_pushed_image(draft, PushImage(wanted.namespace, image.name, held)), Refusal
        ):
            return outcome
    return None


def finish(draft: Draft, command: FinishSwap) -> AnyOutcome:
    if isinstance(row := stack_restore.find_unfinished_restore(draft, command.id), Refusal):
        return row
    if row.status is not RestoreStatus.STOPPING or not row.is_swapping or restores.list_running_tasks(draft.state, row):
        return conflict("the stack has not stopped")
    if problem := next(filter(None, (_explain_unusable_data(draft.state, row, each) for each in row.volumes)), ""):
        return conflict(problem)
    for task in restores.list_tasks_to_stop(draft.state, row):
        delete_task_record(draft, task, recreate=False)
    bind_restored_host_volumes(draft, row)
    # An undo that returns a path to its former node replaces no files, so no node reports it.
    for path in (each for each in row.paths if each.lost_node and each.is_applied):
        host_path_move.record_restore(draft, row.stack, path)
    volumes = tuple(_swap_in_restored_volume_data(draft, row, each) for each in row.volumes)
    if row.contents is not None:
        _restore_state_not_in_specs(draft, row.contents.objects)
        restore_sources(draft, row.contents.objects)
        _restore_backup_settings(draft, row, row.contents.objects)
        _restore_permission_limits(draft, row.contents.objects)
    for key in list_keys(draft.state, "apps", row.stack):
        _rekey_global_app_slots(draft, key)
    for old in draft.state.list_restores(row.stack):
        if old.previous is not None:
            draft.put(replace(old, previous=None))
    before = {spec.name for spec in restores.list_workloads(draft.before, row.stack)}
    created = (
        strip_namespace(spec.name)
        for spec in restores.list_workloads(draft.state, row.stack)
        if spec.name not in before
    )
    swapped = replace(
        row,
        volumes=volumes,
        contents=None,
        previous=command.previous,
        created=tuple(created),
        is_swapping=False,
        swapped_at_s=draft.time_s,
        swapped_index=draft.moment_index,
        warnings=tuple(dict.fromkeys((*row.warnings, *command.warnings))),
        completed=() if row.contents is None else _list_skipped_one_shots(draft.state, row, row.contents.objects),
    )
    if row.kind == "clone" and draft.state.feature_level >= STACK_STATES:
        _record_cloned_objects(draft, row.stack)
    stack_restore.start_services(draft, swapped)
    if row.contents is not None:
        rendering = content_drift.renumber_restored_versions(draft.state, row.stack, row.contents.objects)
        stack_rendering.install_rendered_specs_directly(draft, row.stack, rendering)
        stack_state.record_restore_as_current_deploy(draft, swapped, row.contents.objects.deploy)
        stack_state.set_disconnected_source(draft, row.stack, row.contents.objects.git_source)
        # A restore does not change external databases, so the stack's own records are the newer ones.
        if (present := draft.state.stack_states.get(row.stack)) is not None and not present.migrations:
            migration_records.set_stack_records(draft, row.stack, row.contents.objects.migrations)
        superseded = set(swapped.completed).intersection(row.contents.objects.completed)
        migration_records.record_unknown_successors(draft, row.stack, superseded)
    return Done()


def bind_restored_host_volumes(draft: Draft, row: Restore) -> None:
    """Assign each hostpath volume of a removed node to the node on which its directory is restored."""
    for volume, node_id in list_stranded_host_volumes(draft.state, row.stack, row.paths):
        if node_id:
            draft.put(replace(volume, node_id=node_id))


def _record_cloned_objects(draft: Draft, namespace: str) -> None:
    def list_new(table: str) -> tuple[str, ...]:
        old = getattr(draft.before, table)
        # Images are loaded before the swap, but only get their names during it.
        named = (key for key in list_keys(draft.state, table, namespace) if (table, key) in written)
        return tuple(key for key in named if key not in old or table == "cluster_images")

    if (clone := draft.state.clones.get(namespace)) is not None:
        written = dict(draft.written)
        draft.put(replace(clone, copied={table: list_new(table) for table in _COPIED_TABLES}))


def _list_skipped_one_shots(state: State, row: Restore, wanted: StackContents) -> tuple[str, ...]:
    """Return the one-shot services (those that run to completion) that need not run again after the restore.

    A one-shot that writes to a volume without restored data must run. A migration whose database is restored as stopped
    could only fail.
    """
    empty = {name for name, volume in wanted.volumes.items() if volume.type == "local" and row.source.point}
    empty.difference_update(each.name for each in row.volumes if each.source != "empty")
    stranded = _list_migrations_of_stopped_services(state, row.stack) if state.feature_level >= PAUSES else ()
    names = (*wanted.completed, *(name for name in stranded if name not in wanted.interrupted))
    specs = (wanted.apps[name] for name in names if name in wanted.apps)
    return tuple(
        sorted({*row.completed, *(spec.name for spec in specs if empty.isdisjoint(spec.sharing_by_writable_volume))})
    )


def _list_migrations_of_stopped_services(state: State, stack: str) -> Iterator[str]:
    for app in list_stack_members(state, "apps", stack):
        needed = (state.apps.get(each.app) for each in list_transitive_dependencies(state, [app.name]))
        if (
            app.spec.replicas
            and is_migration(state, app)
            and any(each and is_app_stopped(state, each) for each in needed)
        ):
            yield strip_namespace(app.name)


def _explain_unusable_data(state: State, row: Restore, new: VolumeRestore) -> str:
    volume = restores.find_volume(state, row.stack, new.name)
    if volume is None or volume.type != "local":
        return f"volume {new.name!r} was deleted"
    if is_node_lost_or_removed(state, new.node_id):
        return f"node {new.node_id}, which has the restored data of volume {new.name!r}, is unreachable"
    if new.awaits_excluded_files:
        return f"the restored data of volume {new.name!r} still lacks the excluded files"
    key = copy_id(new.engine_name)
    if key in state.discarded_copies or (new.source == "kept" and key not in state.kept_copies):
        return f"the restored data of volume {new.name!r} was deleted"
    return ""


def _swap_in_restored_volume_data(draft: Draft, row: Restore, new: VolumeRestore) -> VolumeRestore:
    volume = draft.state.volumes[restores.find_volume_key(draft.state, row.stack, new.name)]
    live = find_live_copy(draft.state, volume.name, volume.node_id)
    # Record no index, so that `volume undo` cannot return to a half-loaded dump.
    order = Undo(cause=f"restore {row.number} of the stack", index=0 if row.lacks_data else draft.index)
    volume_data_replacement.swap_unused_volume_data(
        draft, volume, new.node_id, new.engine_name, order, _find_restored_migrations(draft.state, row, new, volume)
    )
    # A restore test of a stack that cannot start only checks its dumps, which the fetch has already done.
    is_loaded = (
        row.kind == "test" and new.source == "dump" and not find_row_by_name(draft.state, "apps", row.stack, new.app)
    )
    had_data = live is not None and live.status == "present"
    return replace(new, kept_copy=copy_id(live.engine_name) if live and had_data else "", is_loaded=is_loaded)


def _find_restored_migrations(state: State, row: Restore, new: VolumeRestore, volume: Volume) -> MigrationRecords:
    """Return the migration records of the data that a restore puts into `volume`."""
    if new.source in ("kept", "snapshot"):
        origin = state.kept_copies.get(copy_id(new.engine_name)) or state.volumes.get(new.origin)
        return () if origin is None else origin.migrations
    if row.has_only_data:
        later = find_line_migrations(state, volume.name, new.line) if new.until_s and new.replays_wal else ()
        return rewind_records(later, new.until_s) or new.migrations
    if row.contents is None or new.source == "empty" or (saved := row.contents.objects.volumes.get(new.name)) is None:
        return ()
    # The WAL may hold migrations from after the recovery point.
    lines = (each.line for each in row.contents.objects.databases.values() if new.until_s and each.volume == new.name)
    later = next((find_line_migrations(state, volume.name, line) for line in lines), ())
    return rewind_records(later, new.until_s) or saved.migrations


def _restore_backup_settings(draft: Draft, row: Restore, wanted: StackContents) -> None:
    """Restore the stack's backup settings, if it has none.

    A host path stays in the settings only if this restore also restored that path. Backing up a host path needs
    approval, which the backup's contents alone cannot give.
    """
    restored = {each.path for each in row.paths if row.author is not None}
    include = tuple(each for each in wanted.backup_settings.include or () if split_node_and_path(each)[1] in restored)
    settings = replace(wanted.backup_settings, include=include or UNSET)
    if wanted.namespace not in draft.state.stack_backups and settings != StackBackupSettings():
        person = Person(user_id=row.author.person.user_id) if include and row.author is not None else None
        draft.put(StackBackup(stack=wanted.namespace, settings=settings, included_by=person))


def _restore_state_not_in_specs(draft: Draft, wanted: StackContents) -> None:
    """Restore the state that no API request can set, such as domain pages and stopped or paused flags."""
    for name in sorted(wanted.apps):
        if (app := find_row_by_name(draft.state, "apps", wanted.namespace, name)) is None:
            continue
        if name in wanted.pages and app.name not in draft.before.apps:
            pages = {domain: page for domain, page in wanted.pages[name].items() if domain in app.spec.domains}
            draft.put_app(replace(app, pages=pages))
        if name in wanted.stopped and (app.spec.is_global or not app.spec.replicas):
            draft.put(StoppedApp(app=app.name, replicas=wanted.stopped[name]))
        elif app.spec.is_global and app.name in draft.state.stopped_apps:
            draft.delete(StoppedApp, app.name)
        if name in wanted.anonymous_volumes:
            _restore_anonymous_volumes(draft, app, wanted)
    for name, saved in sorted(wanted.volume_policies.items()):
        policy = draft.state.volume_policies.get(restores.find_volume_key(draft.state, wanted.namespace, name))
        if policy is not None and policy.volume not in draft.before.volumes:
            draft.put(replace(policy, auto_copies=saved.auto_copies))
    for name in wanted.paused:
        if (job := find_row_by_name(draft.state, "jobs", wanted.namespace, name)) is not None and job.spec.suspended:
            draft.put_job(replace(job, is_paused=True))
    pauses = infer_pauses(draft.state, wanted.namespace) if wanted.pauses is None else wanted.pauses
    store_pauses(draft, wanted.namespace, pauses)


def _restore_permission_limits(draft: Draft, wanted: StackContents) -> None:
    for name in wanted.confined:
        if (app := find_row_by_name(draft.state, "apps", wanted.namespace, name)) is not None:
            draft.put_app(replace(app, confined=True))
        if (job := find_row_by_name(draft.state, "jobs", wanted.namespace, name)) is not None:
            draft.put_job(replace(job, confined=True))
    for name in wanted.guarded:
        volume = restores.find_volume(draft.state, wanted.namespace, name)
        if volume is not None and volume.is_remote and volume.name not in draft.before.volumes:
            draft.put(replace(volume, access=ServerAccess(options_sealed=volume.mount_options_sealed, guarded=True)))


def _restore_anonymous_volumes(draft: Draft, app: App, wanted: StackContents) -> None:
    def resolve(mounts: tuple[AnonymousMount, ...]) -> tuple[AnonymousMount, ...]:
        found = (
            (each, restores.find_volume(draft.state, wanted.namespace, strip_namespace(each.volume))) for each in mounts
        )
        return tuple(replace(each, volume=volume.name) for each, volume in found if volume and volume.type == "local")

    saved = sorted(wanted.anonymous_volumes[strip_namespace(app.name)].items())
    slots = {key: replace(slot, used=resolve(slot.used), unused=resolve(slot.unused)) for key, slot in saved}
    known = draft.state.app_volumes.get(app.name) or AppVolumes(app=app.name)
    draft.put(replace(known, slots=known.slots | slots))


def _rekey_global_app_slots(draft: Draft, app: str) -> None:
    """Reassign a global app's anonymous volumes to the nodes that their data was restored to.

    A global app's replica slots are keyed by node name.
    """
    if (row := draft.state.app_volumes.get(app)) is None:
        return
    slots = dict(row.slots)
    for key, slot in sorted(row.slots.items()):
        volume = draft.state.volumes.get(slot.used[0].volume) if key.startswith("@") and slot.used else None
        if volume is not None and volume.node_id and f"@{volume.node_id}" not in slots:
            slots[f"@{volume.node_id}"] = slots.pop(key)
    if slots != row.slots:
        draft.put(replace(row, slots=slots))
