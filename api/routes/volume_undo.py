"""API routes to preview an operation that replaces a volume's data, and to undo such an operation."""

from msgspec import Struct

from api.dispatch.call import Call
from api.dispatch.operation_lock import lock_volume
from api.http.errors import Conflict, InvalidRequest
from api.http.parameter import Parameter
from api.http.responses import Message, Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.dump_restore import choose_newest_backup, is_dump
from api.routes.foreign_backup_warning import warn_about_earlier_backups
from api.routes.volume_data import (
    choose_restore_node,
    require_backup_schedule,
    require_local_volume,
    require_snapshot,
    require_volume_node_id,
)
from api.routes.wal_archive_hint import describe_newer_wal_archive
from consensus.authorization.access import Access
from consensus.commands import DeleteKeptCopy, UndoVolume
from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.sizes_and_durations import format_duration, format_size
from consensus.model.volume import Volume
from consensus.model.volume_copies import KeptCopy
from consensus.queries.backups.lost_data import warn_of_unused_sources
from consensus.queries.backups.restore_undo import warn_of_partial_undo
from consensus.queries.backups.undo_copies import (
    describe_retention,
    find_undo_copy,
    get_undo_retention_s,
    supports_undo,
)
from consensus.queries.volumes.copy_records import (
    describe_unreachable_data,
    find_live_copy,
    is_node_lost_or_removed,
    list_tasks_using_volume,
    tracks_volume_copies,
)
from runtime.volumes.backups.naming_and_retention import parse_backup_name
from runtime.volumes.gateway import EXPLAIN_NO_UNDO_COPY, UNDO_SYNC, UndoSyncRequest
from runtime.volumes.results import VolumeUnreachable

_OPERATIONS = ("restore", "rollback", "reset", "undo")


class UndoBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to undo a replacement of a volume's data.

    Attributes:
        kept_copy: the ID of the retained copy to roll back to, as shown by a preview. Defaults to the data from before
            the last replacement.
    """

    kept_copy: str | None = None


class ReplacementAnswer(Struct, frozen=True, kw_only=True):
    """A preview of how a restore, rollback, reset or undo would affect a volume's data.

    Attributes:
        source: the name of the backup or snapshot, or the ID of the retained copy, that the operation would use.
        data_at: the time of the data in `source`.
        loses_data: whether the volume has data that the operation would replace.
        is_kept: whether the replaced data would be retained.
        message: a human-readable summary of these fields.
    """

    name: str
    namespace: str
    source: str | None
    data_at: str | None
    loses_data: bool
    is_kept: bool
    message: str


class _ReplacementSource(Struct, frozen=True):
    """The backup, snapshot or retained copy that would replace a volume's data.

    Attributes:
        title: a description of the source, worded to start a sentence.
        at_s: the Unix time of the source's data.
        lack: why the volume's current data cannot be retained, if it cannot.
        reach: a sentence about newer commits in a WAL archive, if there are any.
        is_partial: whether the source contains only some of the volume's files.
    """

    name: str
    title: str
    at_s: float
    lack: str = ""
    remark: str = ""
    reach: str = ""
    is_partial: bool = False


async def preview_replacement(call: Call) -> Response:
    """Preview which data a restore, rollback, reset or undo would replace, and whether it would be retained.

    Nothing is changed.
    """
    volume, order = require_local_volume(call), call.query.text("by") or "restore"
    if order not in _OPERATIONS:
        raise InvalidRequest(f"parameter 'by': expected one of {', '.join(_OPERATIONS)}, got {order[:20]!r}")
    source, state, sentences = await _find_replacement_source(call, volume, order), call.state, []
    copy = find_live_copy(state, volume.name, volume.node_id)
    has_data = volume.node_id is not None and (copy is None or copy.status == "present")
    lack = "" if source is None else source.lack
    if not tracks_volume_copies(state):
        lack = "not all nodes are upgraded yet"
    elif supports_undo(state) and not get_undo_retention_s(state):
        lack = "the setting volumes.undo_s is 0"
    if source is not None:
        age = format_duration(max(1.0, call.now_s - source.at_s))
        sentences.append(f"{source.title} is from {format_utc(source.at_s)[:16].replace('T', ' ')} UTC, {age} ago.")
    if absent := describe_unreachable_data(state, volume):
        sentences.append(absent)
    elif has_data and order != "reset":
        lost = "all of its files" if source is None else "everything written since"
        if source is not None and source.is_partial:
            lost = "later changes to these files, and the files that were added with them; all others stay"
        kept = f"cannot be kept: {lack}" if lack else f"is kept {describe_retention(state, volume)}"
        sentences += [f"Volume {strip_namespace(volume.name)} loses {lost}.", f"Its current data {kept}."]
        sentences += [source.remark] if source is not None and source.remark else []
    if source is not None:
        sentences.append(source.reach)
    sentences.append(unused := warn_of_unused_sources(state, volume, 0.0 if source is None else source.at_s))
    answer = ReplacementAnswer(
        name=strip_namespace(volume.name),
        namespace=volume.namespace,
        source=None if source is None else source.name,
        data_at=None if source is None else format_utc(source.at_s),
        loses_data=bool(absent or unused) or (has_data and order != "reset"),
        is_kept=not lack,
        message=" ".join(filter(None, sentences)),
    )
    return Response(answer)


async def _find_replacement_source(call: Call, volume: Volume, order: str) -> _ReplacementSource | None:
    """Return the source of the data that the requested operation would put into the volume.

    `order` is the operation: restore, rollback, reset or undo. Returns None for a reset, and for a restore from an
    uploaded file. Raises ApiError or VolumeError.
    """
    if order == "undo":
        copy, apps = (
            _require_undo_copy(call, volume, call.query.text("kept_copy")),
            _format_apps_using_volume(call, volume),
        )
        size = "" if copy.size is None else f" ({format_size(copy.size.size_bytes)})"
        what = "copy of the changed files" if copy.is_partial else "data"
        title = f"The {what} from before {copy.undo and copy.undo.cause}{size}"
        remarks = (apps and f"The undo restarts {apps}.", warn_of_partial_undo(call.state, volume.namespace, copy))
        remark = " ".join(filter(None, remarks))
        return _ReplacementSource(copy.id, title, copy.kept_at_s, remark=remark, is_partial=copy.is_partial)
    if order == "rollback":
        snapshot = require_snapshot(call, volume, call.query.text("snapshot") or "")
        return _ReplacementSource(
            strip_namespace(snapshot.name), f"Snapshot {strip_namespace(snapshot.name)}", snapshot.created_at_s
        )
    if order == "reset" or (schedule := call.query.text("schedule")) is None:
        return None
    spec, node_id = (
        require_backup_schedule(call, schedule).spec,
        choose_restore_node(call, volume, call.query.text("node")),
    )
    backup = call.query.text("backup") or await choose_newest_backup(call, spec, node_id)
    if (name := parse_backup_name(backup)) is None:
        raise InvalidRequest(f"backup: expected the name of a stored backup, got {backup[:200]!r}")
    reach = await describe_newer_wal_archive(call, volume, spec, backup, node_id)
    if not call.query.text("backup") and not (name.line and name.line == volume.restored_line):
        # Size alone does not reveal a backup of an empty volume: a new database is as large as one with a few rows.
        others = await warn_about_earlier_backups(call, require_backup_schedule(call, schedule), unless_like=name)
        reach = f"{reach} Note that {others}.".lstrip() if others else reach
    if not is_dump(spec, backup):
        return _ReplacementSource(backup, "The backup", name.began_s, reach=reach)
    lack = ""
    if node_id == volume.node_id and (copy_now := find_live_copy(call.state, volume.name, node_id)):
        try:
            lack = (
                await call.deps.nodes.call(node_id, EXPLAIN_NO_UNDO_COPY, volume.name)
                if copy_now.status == "present"
                else ""
            )
        except VolumeUnreachable as error:
            lack = str(error) if supports_undo(call.state) else "not all nodes are upgraded yet"
    return _ReplacementSource(
        backup, "The dump", name.began_s, lack, "What apps write during the restore is permanently lost.", reach
    )


def _require_undo_copy(call: Call, volume: Volume, copy_id: str | None) -> KeptCopy:
    copy = find_undo_copy(call.state, volume) if copy_id is None else call.state.kept_copies.get(copy_id)
    if copy is not None and copy.volume == volume.name:
        return copy
    if copy_id is not None:
        raise InvalidRequest(
            f"kept_copy: expected a kept copy of volume {strip_namespace(volume.name)!r}, got {copy_id[:40]!r}"
        )
    raise Conflict(
        f"volume {volume.name!r} has nothing to undo: no restore, rollback or deploy has replaced its data in"
        f" the last {format_duration(get_undo_retention_s(call.state))}"
    )


def _format_apps_using_volume(call: Call, volume: Volume) -> str:
    return ", ".join(
        sorted({strip_namespace(task.app) for task in list_tasks_using_volume(call.state, volume.name) if not task.run})
    )


async def undo_volume(call: Call) -> Response:
    """Undo the last restore, rollback or reset of a volume, or the last deploy of a folder into it.

    Outside the storage pool, the undo of a deploy reverts only the files that the deploy changed.
    The volume's apps restart with the previous data. The current data is retained as well, so a second undo returns to
    it.
    """
    volume = require_local_volume(call)
    body = await call.decode_body(UndoBody) if await call.has_body() else UndoBody()
    copy, apps = _require_undo_copy(call, volume, body.kept_copy), _format_apps_using_volume(call, volume)
    async with lock_volume(
        call, volume.name, copy.node_id, f"the undo of volume {strip_namespace(volume.name)}", step=OperationStep.UNDO
    ):
        if copy.is_partial:
            await _revert_synced_files(call, volume, copy)
        else:
            await call.propose(UndoVolume(volume.name, copy.id))
    what = "the changed files" if copy.is_partial else "its data"
    message = f"Volume has {what} from before {copy.undo and copy.undo.cause}{apps and f', and {apps} restarts'}"
    return Response(Message(name=strip_namespace(volume.name), message=f"{message}. A second undo reverses this one"))


async def _revert_synced_files(call: Call, volume: Volume, copy: KeptCopy) -> None:
    if call.check_before_side_effect("the undo of a deploy outside the storage pool"):
        if is_node_lost_or_removed(call.state, copy.node_id):
            raise Conflict(f"the earlier files are on node {copy.node_id}, which is offline")
        request = UndoSyncRequest(volume.name, copy.node_id, copy.engine_name)
        await call.deps.nodes.call(require_volume_node_id(volume), UNDO_SYNC, request)
    # The files are back in the volume, so the retained copy is no longer needed.
    await call.propose(DeleteKeptCopy(copy.id))


_VOLUME = RouteTargetRow("volumes", "volume_name")
ROUTES = (
    Route(
        method="GET",
        path="/volumes/{volume_name}/replacement",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=preview_replacement,
        owner=_VOLUME,
        parameters=(
            Parameter("by", description="the order: restore (default), rollback, reset or undo"),
            Parameter("schedule", description="for a restore, the backup schedule; none for a file"),
            Parameter("backup", description="the name of the schedule's backup, by default the newest"),
            Parameter("node", description="as for the restore"),
            Parameter("snapshot", description="for a rollback"),
            Parameter("kept_copy", description="for an undo, the id of the copy; by default the newest"),
        ),
        answer=ReplacementAnswer,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/undo",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=undo_volume,
        body=UndoBody,
        answer=Message,
        subject=_VOLUME,
    ),
)
