"""API views of stack restores."""

from msgspec import Struct
from msgspec.structs import replace

from api.views.container import format_optional_time
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import STACK_STATES
from consensus.model.restore import Restore, RestoreKind, RestoreStatus, VolumeRestore, VolumeSource
from consensus.queries.apps.dependencies import is_migration
from consensus.queries.backups import restore_undo, restores
from consensus.queries.backups.undo_copies import get_undo_retention_s
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.operations.operation_conflicts import describe_wait, find_restore_conflict
from consensus.queries.stacks.restore_progress import list_pending_promotions, measure_restore_progress
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.store.state import State

_MAX_LISTED_NAMES = 3


class RestoreVolume(Struct, frozen=True, kw_only=True):
    """A volume whose data a restore replaces.

    Attributes:
        source: where the data comes from: the files or the dump in a recovery point, a local snapshot, the copy
            retained for an undo, a `replica`, a database's `wal` archive, or no source, which leaves the volume empty.
        latest_commits: whether a managed database also replays the commits that were archived after the recovery point.
        data_at: the time of the restored data, including those commits once they are replayed.
    """

    name: str
    source: VolumeSource
    node: str | None
    size_bytes: int
    fetched_bytes: int
    done: bool
    latest_commits: bool
    data_at: str


class RestoreHostPath(Struct, frozen=True, kw_only=True):
    """A host path whose contents a restore replaces."""

    path: str
    node: str
    size_bytes: int
    done: bool


class RestoreDetail(Struct, frozen=True, kw_only=True):
    """A restore of a stack.

    Attributes:
        number: the restore's sequence number within the stack, starting at 1.
        message: what the restore is waiting for, or its result and what to do next.
        applied: whether it has replaced the stack's data, specs and secrets. It replaces all of them or none.
        author: null if the cluster started it.
        point: the ID of the recovery point, or null if local data is restored.
        data_at: the time of the recovery point or snapshot.
        undo_until: when the replaced data expires, or null if the restore cannot be undone.
        only_host_paths: whether it restores only host paths, and leaves the volumes, specs and secrets unchanged.
        only_data: whether it restores only the listed volumes and host paths, as a recovery does.
    """

    stack: str
    number: int
    kind: RestoreKind
    status: RestoreStatus
    message: str
    is_final: bool
    applied: bool
    author: str | None
    source_stack: str
    point: str | None
    data_at: str
    created_at: str
    finished_at: str | None
    undo_until: str | None
    volumes: list[RestoreVolume]
    warnings: list[str]
    host_paths: list[RestoreHostPath] = []
    only_host_paths: bool = False
    only_data: bool = False


def make_restore_detail(state: State, row: Restore) -> RestoreDetail:
    can_undo = row.previous is not None and not restore_undo.explain_why_not_undoable(state, row)
    pending = list_pending_promotions(state, row) if not row.is_swapped else ()
    promoted = (
        replace(each, is_fetched=each not in pending) for each in row.promotions if not row.find_volume(each.name)
    )
    return RestoreDetail(
        stack=row.stack,
        number=row.number,
        kind=row.kind,
        status=row.status,
        message=_explain_unsuccessful_restore(state, row, can_undo=can_undo)
        if row.status.is_final
        else _explain_restore_wait(state, row),
        is_final=row.status.is_final,
        applied=row.is_swapped,
        author=None if row.author is None else row.author.username,
        source_stack=row.source.stack,
        point=row.source.point or None,
        data_at=format_utc(row.source.at_s),
        created_at=format_utc(row.created_at_s),
        finished_at=format_optional_time(row.finished_at_s),
        undo_until=format_utc((row.swapped_at_s or 0.0) + get_undo_retention_s(state)) if can_undo else None,
        volumes=[_make_restore_volume(row, each) for each in (*promoted, *row.volumes)],
        warnings=list(row.warnings),
        host_paths=[
            RestoreHostPath(path=each.path, node=each.node_id, size_bytes=each.size_bytes, done=each.is_applied)
            for each in row.paths
        ],
        only_host_paths=row.has_only_paths,
        only_data=row.has_only_data,
    )


def _make_restore_volume(row: Restore, volume: VolumeRestore) -> RestoreVolume:
    return RestoreVolume(
        name=volume.name,
        source=volume.source,
        node=volume.node_id or None,
        size_bytes=volume.size_bytes,
        fetched_bytes=volume.size_bytes if volume.is_fetched else min(volume.size_bytes, volume.fetched_bytes),
        done=volume.is_fetched and not volume.awaits_dump_load,
        latest_commits=bool(volume.until_s) if volume.is_fetched else volume.replays_wal or volume.source == "wal",
        data_at=format_utc(volume.until_s or row.get_source(volume.backup).at_s),
    )


def _explain_restore_wait(state: State, row: Restore) -> str:
    nodes = {each.node_id for each in row.volumes} | {each.node_id for each in row.paths}
    if lost := sorted(each for each in nodes if each and is_node_lost_or_removed(state, each)):
        return f"waiting for node {_format_name_list(lost)}"
    if row.obstacle:
        return f"waiting to stop the stack, because {row.obstacle}"
    if row.status is RestoreStatus.STOPPING:
        is_keeping = any(each.awaits_excluded_files for each in row.volumes) and not restores.list_running_tasks(
            state, row
        )
        return "copying the excluded files" if is_keeping else "stopping the services"
    if row.status is RestoreStatus.LOADING and row.awaits_host_paths:
        return f"replacing {_format_name_list([each.path for each in row.paths if not each.is_applied])}"
    if row.status is RestoreStatus.LOADING:
        return f"loading the dump of {_format_name_list([each.app for each in row.volumes if each.awaits_dump_load])}"
    if row.status is RestoreStatus.STARTING:
        # The time passed here does not matter, because it only affects deadlines.
        services = measure_restore_progress(state, row, row.step_at_s)
        waiting = [f"{each.name} ({each.message})" for each in services if each.ready < each.wanted]
        return f"waiting for {_format_name_list(waiting)}" if waiting else "checking that the services keep running"
    if pending := list_pending_promotions(state, row):
        return f"promoting the replica of {_format_name_list([each.name for each in pending])}"
    if restores.map_missing_images(state, row):
        return "fetching images"
    if not all(each.node_id for each in row.volumes):
        return "choosing nodes"
    names = [each.name for each in row.volumes if not each.is_fetched]
    names += (each.path for each in row.paths if not each.is_fetched)
    return (
        f"fetching {_format_name_list(names)}"
        if names
        else describe_wait(find_restore_conflict(state, row)) or "checking the specs"
    )


def _explain_unsuccessful_restore(state: State, row: Restore, *, can_undo: bool) -> str:
    if row.status is RestoreStatus.SUCCEEDED:
        return ""
    if row.lacks_data:
        return f"{row.message}; {restores.explain_stop_by_restore(state, row.stack)}"
    if row.promotions and not row.is_swapped:
        return f"{row.message}; `hivemind stack recover {row.stack}` plans again for the data that is still lost"
    if row.has_stopped and not row.is_swapped:
        return f"{row.message}; the services were stopped and start again, with their data and specs unchanged"
    if not row.is_swapped:
        return f"{row.message}; nothing was changed"
    for later in state.list_restores(row.stack):
        if later.is_automatic and later.source.undoes == row.number:
            return f"{row.message}; restore {later.number} automatically returns the stack to its previous state"
    advice = f"; `hivemind backup undo {row.stack}` returns to the state before the restore" * can_undo
    if _has_failed_migration(state, row):
        advice += f"; `hivemind stack start {row.stack}` runs the migration again"
        if (
            row.source.point
            and not row.has_only_data
            and row.source.stack == row.stack
            and state.feature_level >= STACK_STATES
        ):
            advice += f"; `hivemind backup restore {row.stack} --point {row.source.point} --skip-migrations` skips it"
    return f"the data was restored, but {row.message}{advice}" if row.failures else row.message + advice


def _format_name_list(names: list[str]) -> str:
    more = len(names) - _MAX_LISTED_NAMES
    return ", ".join(names[:_MAX_LISTED_NAMES]) + (f" and {more} more" if more > 0 else "")


def _has_failed_migration(state: State, row: Restore) -> bool:
    apps = (find_row_by_name(state, "apps", row.stack, each.name) for each in row.failures)
    return any(app is not None and is_migration(state, app) for app in apps)
