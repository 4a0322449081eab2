"""API routes for the data of local volumes: usage, backup, restore, clones, snapshots and moves.

Any node can serve them. Operations that replace a volume's data require that no container mounts the volume. They write
the data to a new copy. A single Raft command then switches the volume to that copy, and retains the previous one for
undo: see volume_undo.py.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial

import structlog
from msgspec import Struct, field

from api.admission.data_placement import may_store_namespace_data, require_allowed_node
from api.dispatch.call import Call
from api.dispatch.operation_lock import lock_volume
from api.dispatch.stored_backups import require_readable_backup
from api.http.errors import Conflict, InvalidRequest, require_feature_level
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response, StreamedResponse
from api.http.streamed_bodies import VolumeArchiveBody
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.dump_restore import choose_newest_backup, is_dump, require_dump_loader_app, restore_dump
from api.routes.host_path_moves import move_host_path_volume, require_ready_node
from api.routes.volume_moves import needs_live_move, run_live_move, suggest_live_move
from api.routes.wal_archive_hint import describe_newer_wal_archive
from api.views.volume import VolumeItem, make_volume_item, map_tasks_by_volume
from consensus.authorization.access import Access
from consensus.commands import BindVolume, CreateVolume, ResetVolume
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import HOST_PATH_HOMES, INITIAL_SYNCS, MIGRATION_RECORDS
from consensus.model.backup import BackupSchedule
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace import Name, strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.operation import OperationStage
from consensus.model.volume import BEFORE_UPDATE, Volume
from consensus.queries.backups.lost_data import warn_of_unused_sources
from consensus.queries.backups.undo_copies import describe_retention, supports_undo
from consensus.queries.mount_sources.folder_shares import find_share_in_progress
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.architecture_warnings import warn_of_cross_architecture_move
from consensus.queries.volumes.copy_records import (
    describe_unreachable_data,
    find_live_copy,
    list_kept_copies,
    list_tasks_blocking_data_replacement,
    tracks_volume_copies,
)
from consensus.queries.volumes.host_path_homes import list_volume_users
from consensus.queries.volumes.host_path_moves import warn_of_paths_elsewhere
from consensus.queries.volumes.volume_groups import can_have_pool
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from runtime.volumes.backups.naming_and_retention import parse_backup_name
from runtime.volumes.gateway import (
    ARRIVED,
    COPY,
    FETCH,
    RESTORE_STORED,
    USAGE,
    CopyRequest,
    FetchVolumeRequest,
    RestoreStoredBackupRequest,
)
from runtime.volumes.results import (
    ArrivedData,
    Compression,
    VolumeContents,
    VolumeError,
    VolumeStorageFull,
    VolumeUnreachable,
)
from runtime.volumes.sync.folder_plan import SyncReport

log = structlog.get_logger()

MEDIA_TYPES: dict[Compression, str] = {"zstd": "application/zstd", "gzip": "application/gzip"}


class UsageAnswer(Struct, frozen=True, kw_only=True):
    """The size of the data in a volume."""

    name: str
    node_id: str
    bytes: int
    files: int
    limit: int | None
    timestamp: str


class CopyBody(Struct, frozen=True, forbid_unknown_fields=True):
    name: Name
    labels: dict[str, str] = field(default_factory=dict)


class RollbackBody(Struct, frozen=True, forbid_unknown_fields=True):
    snapshot: str


class RestoreBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to restore a volume from a scheduled backup.

    Attributes:
        backup: the name of a stored backup. Defaults to the newest.
        require_undo: whether to refuse to load a dump if the current data cannot be retained for undo. By default, the
            response only warns about that.
    """

    schedule: str
    backup: str | None = None
    node: str | None = None
    require_undo: bool | None = None


class MoveBody(Struct, frozen=True, forbid_unknown_fields=True):
    node: str


class DataAnswer(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The location and size of a volume's data after it was replaced, copied or moved."""

    name: str
    node_id: str
    bytes: int
    files: int
    message: str
    warnings: list[str] = []


async def catch_up_before_volume_write(call: Call, volume: str) -> None:
    """Catch up with the Raft leader before writing files to a replicated volume. Raises Unavailable.

    If this node had missed a failover, the files would go to the former writer and be lost. They would also be lost
    while the volume's files are being copied to its folder, which raises Conflict.
    """
    if (row := call.state.volumes.get(volume)) is not None and (share := find_share_in_progress(call.state, row)):
        raise Conflict(f"{share.title} is in progress: try again when it has finished")
    if volume in call.state.group_by_volume:
        await call.services.catch_up.catch_up_before_write()


def require_local_volume(call: Call) -> Volume:
    """Return the volume named in the request path. Raises NotFound, or Conflict if its type is not `local`."""
    volume = call.require_row_named_in_path(call.state.volumes, "volume_name", "volume")
    if volume.type != "local":
        limit = "the cluster manages only the data of local volumes"
        raise Conflict(f"volume {volume.name!r} is of type {volume.type}: {limit}")
    return volume


def require_volume_node_id(volume: Volume) -> str:
    """Return the node that has the data. Raises Conflict if there is none yet."""
    if volume.node_id is None:
        raise Conflict(f"volume {volume.name!r} has no data yet: no container has mounted it")
    return volume.node_id


def require_backup_schedule(call: Call, name: str) -> BackupSchedule:
    """Return the named backup schedule, after checking that the user has access to its namespace.

    Raises InvalidRequest if there is no such schedule, or PermissionDenied.
    """
    schedule = call.state.backup_schedules.get(call.resolve_name_to_row_key("backup_schedules", name))
    if schedule is None:
        raise InvalidRequest(f"schedule: there is no backup schedule {name!r}")
    call.require_permission_in_namespace(call.state.volumes[schedule.spec.volume].namespace)
    return schedule


def require_snapshot(call: Call, volume: Volume, name: str) -> Volume:
    """Return the volume's snapshot of that name. Raises InvalidRequest."""
    home = make_namespace_lookup(call.state, "volumes")
    snapshot = call.state.volumes.get(find_or_make_row_key(home, volume.namespace, strip_namespace(name)))
    if snapshot is None or not snapshot.is_snapshot_of(volume.name):
        raise InvalidRequest(f"snapshot: expected a snapshot of {volume.name!r}, got {name!r}")
    return snapshot


def _require_volume_unused(call: Call, volume: Volume, node_id: str | None, *, other_way: str = "") -> None:
    """Raise Conflict if containers that use the volume prevent replacing its data on `node_id`.

    `other_way` is text that suggests an alternative to stopping the apps, and is appended to the error message.
    """
    name, users = volume.name, list_tasks_blocking_data_replacement(call.state, volume, node_id)
    if users and all(task.is_finished_job_attempt for task in users):
        argument = f"{strip_namespace(users[0].app)} {users[0].run} -n {volume.namespace}"
        if tracks_volume_copies(call.state):
            raise Conflict(
                f"volume {name!r} is used by run {users[0].run}, whose next attempt is about to start: wait for it to"
                f" finish, or delete it with `hivemind job delete {argument}`"
            )
        raise Conflict(
            f"volume {name!r} is held by finished runs, which are kept for their logs:"
            f" delete each as with `hivemind job delete {argument}`, or the whole job"
        )
    if users:
        containers = ", ".join([task.id for task in users if not task.is_finished_job_attempt][:5])
        raise Conflict(f"volume {name!r} is used by {containers}: scale its apps to 0 first{other_way}")


def _require_volume_unchanged(call: Call, volume: Volume, node_id: str) -> None:
    """Raise Conflict if the volume was moved, deleted or mounted while the request was waiting."""
    present = call.state.volumes.get(volume.name)
    if present is None or present.node_id != volume.node_id:
        raise Conflict(f"volume {volume.name!r} was moved or deleted while the request waited: try again")
    _require_volume_unused(call, present, node_id)


@asynccontextmanager
async def _notify_node_when_transfer_ends(call: Call, node_id: str, name: str) -> AsyncIterator[None]:
    try:
        yield
    finally:
        try:
            await call.deps.nodes.call(node_id, ARRIVED, name)
        except VolumeUnreachable as error:
            # The operation's result is still valid. The node cleans up automatically when its daemon restarts.
            log.warning("volume_arrival_not_told", volume=name, node=node_id, reason=str(error))


async def usage(call: Call) -> Response:
    """Get the size of the data in a volume."""
    volume = require_local_volume(call)
    node_id = require_volume_node_id(volume)
    contents = await call.deps.nodes.call(node_id, USAGE, volume.name)
    return Response(
        UsageAnswer(
            name=strip_namespace(volume.name),
            node_id=node_id,
            bytes=contents.size_bytes,
            files=contents.files,
            limit=volume.size_bytes,
            timestamp=format_utc(call.now_s),
        )
    )


def parse_compression_parameter(call: Call) -> Compression:
    """Parse the `compression` query parameter. Raises InvalidRequest if it is not gzip or zstd."""
    text = call.query.text("compression") or "zstd"
    compression = next((name for name in MEDIA_TYPES if name == text), None)
    if compression is None:
        raise InvalidRequest(f"parameter 'compression': expected gzip or zstd, got {text[:20]!r}")
    return compression


async def backup(call: Call) -> StreamedResponse:
    """Download the data of a volume as a compressed tar archive."""
    volume = require_local_volume(call)
    compression = parse_compression_parameter(call)
    pieces = call.deps.volumes.backup(require_volume_node_id(volume), volume.name, compression)
    call.note()
    return StreamedResponse(VolumeArchiveBody(pieces, call.services.closing), MEDIA_TYPES[compression])


async def restore(call: Call) -> Response:
    """Replace the data of a volume with an archive."""
    volume = require_local_volume(call)
    node_id = choose_restore_node(call, volume, call.query.text("node"))
    _require_volume_unused(call, volume, node_id)
    fill = partial(call.deps.volumes.restore, node_id, volume.name, call.upload_chunks)
    return await _replace_volume_data(
        call, volume, node_id, fill, "Volume restored successfully", "the restore of a file"
    )


async def sync(call: Call) -> Response:
    """Sync a local folder's edits to a volume, without overwriting files that containers have changed.

    The body is a compressed tar archive with ``index.json``, which describes the folder, and the contents of the
    edited files, named by their SHA-256. `hivemind stack deploy` sends it. With ``initial``, the index is followed by
    the folder's whole tree, as in a backup, which fills a volume that has no data yet.
    """
    if call.query.boolean("initial"):
        return await _sync_initially(call)
    if call.query.text("node") is not None:
        raise InvalidRequest("parameter 'node': expected only together with 'initial'")
    if not (dry_run := call.query.boolean("dry_run")):
        await catch_up_before_volume_write(call, call.path["volume_name"])
    volume = call.require_row_named_in_path(call.state.volumes, "volume_name", "volume")
    if volume.snapshot:
        raise Conflict(f"volume {volume.name!r} is a snapshot, whose files do not change")
    if volume.type == "folder":
        report = await call.deps.folders.sync(volume, call.upload_chunks, dry_run=dry_run)
    else:
        report = await call.deps.volumes.sync(
            require_volume_node_id(require_local_volume(call)), volume.name, call.upload_chunks, dry_run=dry_run
        )
    if not (dry_run or report.conflicts):
        call.note(f"{len(report.copied)} files copied, {len(report.removed)} removed")
    return Response(report)


async def _sync_initially(call: Call) -> Response:
    if call.query.boolean("dry_run"):
        raise InvalidRequest("parameter 'dry_run': expected false together with 'initial'")
    require_feature_level(call.state.feature_level, INITIAL_SYNCS)
    volume = require_local_volume(call)
    if volume.node_id is not None:
        raise Conflict(f"volume {volume.name!r} already has data on node {volume.node_id}: deploy again")
    node_id = choose_restore_node(call, volume, call.query.text("node"))
    _require_volume_unused(call, volume, node_id)
    fill = partial(call.deps.volumes.sync_initially, node_id, volume.name, call.upload_chunks)
    await _replace_volume_data(call, volume, node_id, fill, "Folder copied", "the copy of a folder")
    return Response(
        SyncReport(copied=[], removed=[], conflicts=[], left=[], complete=False, up_to_date=False, node_id=node_id)
    )


async def restore_stored(call: Call) -> Response:
    """Restore a volume from a scheduled backup, by default the newest.

    Restoring an archive requires that no container mounts the volume. A database dump is loaded by running a command in
    the app's container, so the app must be running.
    """
    volume, body = require_local_volume(call), await call.decode_body(RestoreBody)
    schedule = require_backup_schedule(call, body.schedule)
    node_id, backup = choose_restore_node(call, volume, body.node), body.backup
    if backup is not None:
        require_readable_backup(call, schedule.spec, backup)
    describe_reach = partial(describe_newer_wal_archive, call, volume, schedule.spec, node_id=node_id)
    if is_dump(schedule.spec, backup):
        app = require_dump_loader_app(call, schedule.spec, volume, node_id, backup)
        backup = backup or await choose_newest_backup(call, schedule.spec, node_id)
        reach = await describe_reach(backup)
        title = f"the restore of dump {backup} to volume {strip_namespace(volume.name)}"
        async with lock_volume(call, volume.name, node_id, title, activity=OperationStage.DUMP_LOAD):
            loaded = await restore_dump(call, schedule.spec, volume, app, backup, bool(body.require_undo))
        return _audit_and_make_data_response(
            call, volume.name, node_id, loaded, _join_sentences(f"Dump {backup} restored", loaded.remark, reach)
        )
    _require_volume_unused(call, volume, node_id)
    backup = backup or await choose_newest_backup(call, schedule.spec, node_id)
    fill = partial(
        call.deps.nodes.call, node_id, RESTORE_STORED, RestoreStoredBackupRequest(schedule.name, backup, volume.name)
    )
    message, cause = f"Volume restored from {backup}", f"the restore of {backup}"
    reach, at_s = await describe_reach(backup), 0.0 if (parsed := parse_backup_name(backup)) is None else parsed.began_s
    return await _replace_volume_data(call, volume, node_id, fill, message, cause, remark=reach, at_s=at_s)


def _join_sentences(*sentences: str) -> str:
    """Join sentences that may lack their full stops. Empty ones are left out."""
    *earlier, last = filter(None, sentences)
    return ". ".join([*(each.removesuffix(".") for each in earlier), last])


async def _replace_volume_data(
    call: Call,
    volume: Volume,
    node_id: str,
    fill: Callable[[], Awaitable[ArrivedData]],
    message: str,
    cause: str,
    *,
    remark: str = "",
    at_s: float = 0.0,
    migrations: MigrationRecords | None = None,
) -> Response:
    """Write new data with `fill`, switch the volume to it, and return the response.

    `cause` describes the operation, and is stored in the `Undo` record. `migrations` are the new data's records;
    by default, those in its archive. `at_s` is the Unix time of that data, if it is known.
    """
    title = f"{cause} for volume {strip_namespace(volume.name)}"
    async with (
        lock_volume(call, volume.name, node_id, title),
        _notify_node_when_transfer_ends(call, node_id, volume.name),
    ):
        _require_volume_unchanged(call, volume, node_id)
        note, before = describe_unreachable_data(call.state, volume), call.state.kept_copies
        unused = warn_of_unused_sources(call.state, volume, at_s, is_preview=False)
        try:
            done = await fill()
        except VolumeStorageFull as error:
            raise VolumeStorageFull(
                f"{error}, so nothing was changed: the new data needs space in addition to the current data."
                f" `hivemind volume kept ls -n {volume.namespace}` lists earlier data that can be deleted"
            ) from error
        if volume.node_id != node_id or done.engine_name:
            cause = cause if supports_undo(call.state) else ""
            if migrations is None:
                migrations = done.migrations if call.state.feature_level >= MIGRATION_RECORDS else ()
            await call.propose(
                BindVolume(volume.name, volume.node_id, node_id, done.engine_name, cause=cause, migrations=migrations)
            )
    if not note and any(copy.id not in before for copy in list_kept_copies(call.state, volume)):
        note = f"The previous data is kept {describe_retention(call.state, volume)}"
    return _audit_and_make_data_response(
        call, volume.name, node_id, done, _join_sentences(message, note, remark, unused)
    )


async def reset_volume(call: Call) -> Response:
    """Reset a volume to empty, for when its data is missing or its node is offline. No data is deleted."""
    volume = require_local_volume(call)
    message = _join_sentences(
        "Volume starts empty.",
        describe_unreachable_data(call.state, volume),
        warn_of_unused_sources(call.state, volume, is_preview=False),
    )
    await call.propose(ResetVolume(volume.name))
    return Response(Message(name=strip_namespace(volume.name), message=message))


def choose_restore_node(call: Call, volume: Volume, requested: str | None) -> str:
    """Return the node on which to restore a volume's data.

    This is normally the node that has the data. If there is no such node, or it is lost or has left, the `requested`
    node is used. Without a request, any suitable node is used. A different node may also be requested while the data is
    missing.

    Raises InvalidRequest or Conflict if the requested node cannot be used.
    """
    nodes = call.state.nodes
    if requested is not None and requested not in nodes:
        raise InvalidRequest(f"node: there is no node {requested!r}")
    home = None if volume.node_id is None else nodes.get(volume.node_id)
    if home is None or home.status in (NodeStatus.LOST, NodeStatus.LEFT):
        node_id = requested or _choose_node_for_unplaced_volume(call, volume)
        require_allowed_node(call.state, volume.namespace, node_id)
        return node_id
    if requested is not None and requested != home.id:
        copy = find_live_copy(call.state, volume.name, home.id)
        if copy is not None and copy.status == "missing":
            require_allowed_node(call.state, volume.namespace, requested)
            return requested
        raise Conflict(f"volume {volume.name!r} is on node {home.id}: move it to node {requested} first")
    return home.id


def _choose_node_for_unplaced_volume(call: Call, volume: Volume) -> str:
    """Choose a node for a volume that has none, preferring the local node.

    Skip nodes that the volume's tenant may not use, and avoid nodes that cannot have a storage pool: a deploy uploads
    local folders into volumes before the cluster knows whether those volumes need the pool.
    """
    own = call.deps.cluster.node_id
    ready = sorted(node.id for node in call.state.nodes.values() if node.schedulable)
    allowed = [each for each in (own, *ready) if may_store_namespace_data(call.state, volume.namespace, each)]
    return next((each for each in allowed if can_have_pool(call.state, each)), next(iter(allowed), own))


async def clone(call: Call) -> Response:
    """Copy a volume to a new one on the same node."""
    source, body = require_local_volume(call), await call.decode_body(CopyBody)
    return await _copy_volume(call, source, body, snapshot=False)


async def take_snapshot(call: Call) -> Response:
    """Take a snapshot of a volume."""
    source, body = require_local_volume(call), await call.decode_body(CopyBody)
    if source.snapshot:
        raise Conflict(f"volume {source.name!r} is already a snapshot")
    if BEFORE_UPDATE in body.labels:
        raise InvalidRequest(f"labels: expected keys other than {BEFORE_UPDATE}, which marks automatic snapshots")
    return await _copy_volume(call, source, body, snapshot=True)


async def _copy_volume(call: Call, source: Volume, body: CopyBody, *, snapshot: bool) -> Response:
    node_id = require_volume_node_id(source)
    # The data is copied before the volume's row is created, so compute its key now.
    name = find_or_make_row_key(make_namespace_lookup(call.state, "volumes"), source.namespace, body.name)
    if name in call.state.volumes:
        raise Conflict(f"volume {body.name!r} already exists")
    copy = Volume(
        name=name,
        namespace=source.namespace,
        size=source.size,
        without_quota=source.without_quota,
        labels=body.labels,
        created_at_s=call.now_s,
        node_id=node_id,
        cloned_from=source.name,
        snapshot=snapshot,
        migrations=source.migrations,
    )
    async with _notify_node_when_transfer_ends(call, node_id, name):
        done = await call.deps.nodes.call(node_id, COPY, CopyRequest(source.name, name))
        await call.propose(CreateVolume(volume=copy, engine_name=done.engine_name))
    noun = "Snapshot" if snapshot else "Volume"
    return _audit_and_make_data_response(
        call, name, node_id, done, f"{noun} of {strip_namespace(source.name)} created successfully", status=201
    )


async def list_snapshots(call: Call) -> Response:
    """List the snapshots of a volume, oldest first."""
    volume, state = require_local_volume(call), call.state
    users = map_tasks_by_volume(state)
    snapshots = [
        state.volumes[key]
        for key in state.find(secondary_indexes.VOLUMES_BY_SOURCE, volume.name)
        if state.volumes[key].snapshot
    ]
    snapshots.sort(key=lambda v: (v.created_at_s, v.name))
    return await call.paginate(snapshots, lambda v: make_volume_item(state, v, users.get(v.name, [])))


async def roll_back(call: Call) -> Response:
    """Restore a volume to one of its snapshots."""
    volume, body = require_local_volume(call), await call.decode_body(RollbackBody)
    snapshot = require_snapshot(call, volume, body.snapshot)
    node_id = require_volume_node_id(volume)
    _require_volume_unused(call, volume, node_id)
    fill = partial(call.deps.nodes.call, node_id, COPY, CopyRequest(snapshot.name, volume.name))
    if snapshot.node_id != node_id:
        if not tracks_volume_copies(call.state):
            raise Conflict(f"snapshot {snapshot.name!r} is on node {snapshot.node_id}, the volume on {node_id}")
        fill = partial(
            call.deps.nodes.call,
            node_id,
            FETCH,
            FetchVolumeRequest(volume.name, require_volume_node_id(snapshot), snapshot.name),
        )
    target = f"snapshot {strip_namespace(snapshot.name)}"
    return await _replace_volume_data(
        call,
        volume,
        node_id,
        fill,
        f"Volume restored to {target}",
        f"the rollback to {target}",
        migrations=snapshot.migrations,
    )


async def move(call: Call) -> Response:
    """Move a volume to another node. The request returns when the move is complete.

    A volume in the storage pool moves while its apps run, together with the volumes that are mounted with it, and the
    move continues if the request ends. Any other volume must not be mounted by a container.

    A hostpath volume with a node can move only if that node is lost or removed. Nothing is copied, so its directory
    must exist. The users of that directory in all stacks follow, and `warnings` name those that stay.
    """
    volume = call.require_row_named_in_path(call.state.volumes, "volume_name", "volume")
    if volume.type != "hostpath" or (volume.is_per_node and call.state.feature_level < HOST_PATH_HOMES):
        require_local_volume(call)
    body = await call.decode_body(MoveBody)
    source = "" if volume.is_per_node else require_volume_node_id(volume)
    require_ready_node(call.state, body.node)
    node = call.state.nodes[body.node]
    if node.id == source:
        raise Conflict(f"volume {volume.name!r} is already on node {source}")
    require_allowed_node(call.state, volume.namespace, node.id)
    if volume.type == "hostpath":
        message, warnings = await move_host_path_volume(call, volume, node.id)
        return _audit_and_make_data_response(
            call, volume.name, node.id, VolumeContents(0, 0), message, warnings=warnings
        )
    if needs_live_move(call.state, volume, node.id):
        return await _move_volume_live(call, volume, node.id)
    _require_volume_unused(call, volume, node.id, other_way=suggest_live_move(call.state, volume))
    title = f"the move of volume {strip_namespace(volume.name)}"
    async with (
        lock_volume(call, volume.name, node.id, title),
        _notify_node_when_transfer_ends(call, node.id, volume.name),
    ):
        _require_volume_unchanged(call, volume, node.id)
        done = await call.deps.nodes.call(node.id, FETCH, FetchVolumeRequest(volume.name, source))
        await call.propose(BindVolume(volume.name, source, node.id, done.engine_name, moved=bool(done.engine_name)))
    return _audit_and_make_data_response(
        call,
        volume.name,
        node.id,
        done,
        f"Volume moved from {source}",
        warnings=[
            *warn_of_cross_architecture_move(call.state, [volume.name], source, node.id),
            *(
                text
                for spec in list_volume_users(call.state, [volume.name])
                for text in warn_of_paths_elsewhere(call.state, spec, node.id)
            ),
        ],
    )


async def _move_volume_live(call: Call, volume: Volume, node_id: str) -> Response:
    others = await run_live_move(call, volume, node_id)
    message = f"Volume moved from {volume.node_id}" + (
        f", with {', '.join(map(strip_namespace, others))}" if others else ""
    )
    try:
        contents = await call.deps.nodes.call(node_id, USAGE, volume.name)
    except VolumeError as error:
        # The move has succeeded anyway.
        contents, message = VolumeContents(0, 0), f"{message}. Its size is unknown: {error}"
    warnings = warn_of_cross_architecture_move(call.state, [volume.name, *others], volume.node_id, node_id)
    return _audit_and_make_data_response(call, volume.name, node_id, contents, message, warnings=warnings)


def _audit_and_make_data_response(
    call: Call,
    name: str,
    node_id: str,
    contents: VolumeContents,
    message: str,
    *,
    status: int = 200,
    warnings: Sequence[str] = (),
) -> Response:
    call.note(message)
    answer = DataAnswer(
        name=strip_namespace(name),
        node_id=node_id,
        bytes=contents.size_bytes,
        files=contents.files,
        message=message,
        warnings=list(warnings),
    )
    return Response(answer, status=status)


_VOLUME = RouteTargetRow("volumes", "volume_name")
COMPRESSION = Parameter("compression", description="zstd (default) or gzip")
_NODE = Parameter("node", description="the node for a volume that has no data yet, or whose node is gone")
ROUTES = (
    Route(
        method="GET",
        path="/volumes/{volume_name}/usage",
        access=Access.VIEW,
        permission="volumes:read",
        handler=usage,
        owner=_VOLUME,
        answer=UsageAnswer,
    ),
    Route(
        method="GET",
        path="/volumes/{volume_name}/backup",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=backup,
        owner=_VOLUME,
        parameters=(COMPRESSION,),
        media_type=MEDIA_TYPES["zstd"],
        batchable=False,
    ),
    Route(
        method="PUT",
        path="/volumes/{volume_name}/restore",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=restore,
        owner=_VOLUME,
        parameters=(_NODE,),
        upload=True,
        answer=DataAnswer,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="PUT",
        path="/volumes/{volume_name}/sync",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=sync,
        owner=_VOLUME,
        parameters=(
            Parameter("dry_run", Kind.BOOLEAN, "only list the edits; the archive needs only its index"),
            Parameter("initial", Kind.BOOLEAN, "fill a volume that has no data with the whole folder"),
            _NODE,
        ),
        upload=True,
        answer=SyncReport,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/restore",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=restore_stored,
        body=RestoreBody,
        answer=DataAnswer,
        owner=_VOLUME,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/reset",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=reset_volume,
        answer=Message,
        subject=_VOLUME,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/clone",
        access=Access.OPERATE,
        permission="volumes:create",
        handler=clone,
        owner=_VOLUME,
        body=CopyBody,
        answer=DataAnswer,
        status=201,
        replicated=False,
    ),
    Route(
        method="GET",
        path="/volumes/{volume_name}/snapshots",
        access=Access.VIEW,
        permission="volumes:read",
        handler=list_snapshots,
        owner=_VOLUME,
        listing=ListEndpointSpec("snapshots", VolumeItem),
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/snapshots",
        access=Access.OPERATE,
        permission="volumes:create",
        handler=take_snapshot,
        owner=_VOLUME,
        body=CopyBody,
        answer=DataAnswer,
        status=201,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/rollback",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=roll_back,
        owner=_VOLUME,
        body=RollbackBody,
        answer=DataAnswer,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/move",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=move,
        owner=_VOLUME,
        body=MoveBody,
        answer=DataAnswer,
        replicated=False,
    ),
)
