"""API routes for volume backup schedules, on-demand backups, and the stored backups."""

from collections.abc import Callable

from msgspec import Struct
from msgspec.structs import replace
from nacl.exceptions import CryptoError

from api.admission.host_access.backup_dump_commands import authorise_dump_commands, compute_dump_approval
from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.dispatch.stored_backups import require_readable_backup, select_readable_backups
from api.http.errors import InternalError, InvalidRequest
from api.http.parameter import Parameter
from api.http.responses import Message, Response, StreamedResponse
from api.http.streamed_bodies import VolumeArchiveBody
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.foreign_backup_warning import warn_about_earlier_backups
from api.routes.volume_data import MEDIA_TYPES, choose_restore_node
from api.views.backup_schedule import (
    BackupScheduleDetail,
    BackupScheduleItem,
    S3Body,
    ScheduleBody,
    make_backup_schedule_detail,
    make_backup_schedule_item,
    warn_of_missing_retention,
)
from api.views.struct_fields import extract_struct_fields
from consensus.authorization.access import Access
from consensus.commands import (
    BeginVerification,
    CreateBackupSchedule,
    DeleteBackupSchedule,
    TriggerBackup,
    UpdateBackupSchedule,
)
from consensus.log.feature_levels import GUARDED_SERVERS
from consensus.model.backup import (
    BackupSchedule,
    BackupScheduleOptions,
    BackupSpec,
    DirectoryTarget,
    S3Location,
    S3Target,
    Target,
)
from consensus.model.namespace import qualify_name, split, strip_namespace
from consensus.outcomes import BackupStarted
from consensus.queries.backups.database_dumps import map_apps_mounting_volume
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.operations.waiting_operations import find_backup_blocker
from consensus.store.name_resolution import find_or_make_row_key
from runtime.volumes.backups.naming_and_retention import (
    explain_ambiguous_restore,
    list_restore_candidates,
    parse_backup_name,
)
from runtime.volumes.gateway import LIST_STORED_BACKUPS


class StoredItem(Struct, frozen=True):
    """A stored backup.

    Attributes:
        name: the value for `backup` in ``POST /volumes/{volume_name}/restore``.
        warning: for the newest backup, a reason why it may be the wrong one to restore; otherwise null.
    """

    name: str
    bytes: int
    warning: str | None = None


class StartedAnswer(Struct, frozen=True):
    """The response to starting a backup or a verification, including its number."""

    name: str
    number: int
    message: str


def _require_schedule(call: Call) -> BackupSchedule:
    return call.require_row_named_in_path(call.state.backup_schedules, "name", "backup schedule")


def _get_encryptor(call: Call) -> Callable[[bytes], bytes]:
    return call.deps.seal


def _make_backup_target(call: Call, given: DirectoryTarget | S3Body, known: BackupSpec | None) -> Target:
    if isinstance(given, DirectoryTarget):
        return given
    sealed = None
    if given.secret_access_key is not None:
        sealed = _get_encryptor(call)(given.secret_access_key.encode())
    elif known is not None and isinstance(known.target, S3Target) and known.target.access_key_id == given.access_key_id:
        sealed = known.target.secret_key_sealed
        moves = extract_struct_fields(S3Location, given) != extract_struct_fields(S3Location, known.target)
        if sealed is not None and moves and not call.reach.everywhere:
            # The stored key may be an admin's, which also gives access to other namespaces' backups.
            raise InvalidRequest("target.secret_access_key: required with another endpoint, region, bucket or prefix")
    return S3Target(
        **extract_struct_fields(S3Location, given),
        secret_key_sealed=sealed,
        guarded=_needs_s3_endpoint_check(call, given, known),
    )


def _needs_s3_endpoint_check(call: Call, given: S3Body, known: BackupSpec | None) -> bool:
    """Return whether nodes must verify the S3 endpoint's address, because a non-admin chose the location.

    What counts is who chose the location, not who last edited the schedule. An admin who only suspends a member's
    schedule does not approve its endpoint. A member who only gives an admin's schedule a new key does not break it.
    """
    if given.endpoint is None or call.state.feature_level < GUARDED_SERVERS:
        return False
    before = None if known is None else known.target
    if not isinstance(before, S3Target) or before.endpoint != given.endpoint:
        return not call.author.may_grant_node_access
    moves = (before.bucket, before.prefix) != (given.bucket, given.prefix)
    return before.guarded or (moves and not call.author.may_grant_node_access)


def _passphrase_differs_only_by_bom(call: Call, passphrase: str, sealed: bytes | None) -> bool:
    """Return whether `passphrase` equals the stored passphrase apart from a leading byte-order mark.

    Releases up to 0.6.0 sent a passphrase file's byte-order mark, and the schedule's WAL archive still needs it.
    """
    try:
        return bool(passphrase and sealed and call.deps.unseal(sealed) == f"\ufeff{passphrase}".encode())
    except CryptoError:
        return False


def _make_backup_spec(call: Call, body: ScheduleBody, known: BackupSpec | None = None) -> BackupSpec:
    """Build and validate a backup spec, keeping omitted secrets from `known`.

    Raises InvalidRequest or PermissionDenied.
    """
    passphrase = None if known is None else known.passphrase_sealed
    if body.passphrase is not None and not _passphrase_differs_only_by_bom(call, body.passphrase, passphrase):
        passphrase = _get_encryptor(call)(body.passphrase.encode()) if body.passphrase else None
    spec = BackupSpec(
        **extract_struct_fields(BackupScheduleOptions, body),
        target=_make_backup_target(call, body.target, known),
        passphrase_sealed=passphrase,
        dump=body.dump,
    )
    raise_for_problems(spec.problems())
    return spec


def _fill_dump_app_and_approval(call: Call, spec: BackupSpec, known: BackupSpec | None, *, approve: bool) -> BackupSpec:
    """Fill in the app that runs the schedule's database dump, and the approval of its command.

    The volume in `spec` must already be resolved to a key. Raises InvalidRequest.
    """
    volume, dump = call.state.volumes.get(spec.volume), spec.dump
    if dump is None:
        return spec
    if volume is None:
        raise InvalidRequest(f"volume: there is no volume {spec.volume!r}")
    call.require_permission_in_namespace(volume.namespace)
    apps = list(map_apps_mounting_volume(call.state, volume.name))
    if dump.app is None and len(apps) == 1:
        dump = replace(dump, app=apps[0])
    # A schedule whose app no longer exists can still be changed.
    if dump.app not in apps and (known is None or (known.volume, known.dump) != (volume.name, dump)):
        raise InvalidRequest(
            f"dump.app: expected the name of an app that mounts volume {strip_namespace(volume.name)!r}"
            f" ({', '.join(apps[:5]) or 'there is none'}), got {dump.app or 'none'}"
        )
    spec = replace(spec, dump=dump)
    return replace(spec, approval=compute_dump_approval(call.state, call.author, spec, None if approve else known))


BACKUP_SCHEDULE = ResourceType(
    name="BackupSchedule",
    plural="backup_schedules",
    permission="volumes:read",
    table="backup_schedules",
    item=lambda context, key: make_backup_schedule_item(context.state, context.state.backup_schedules[key]),
    detail=lambda context, key: make_backup_schedule_detail(context.state, context.state.backup_schedules[key]),
    listing=ListEndpointSpec("backup_schedules", BackupScheduleItem),
    type=BackupScheduleDetail,
    strings={"volume": "volume_name"},
    as_json=frozenset({"spec"}),
)


async def create(call: Call) -> Response:
    """Create a backup schedule for a volume."""
    body = await call.decode_body(ScheduleBody)
    namespace, volume = split(body.name)[0], body.volume
    if namespace is not None and "/" not in volume:
        volume = qualify_name(namespace, volume)
    spec = replace(_make_backup_spec(call, body), volume=call.resolve_name_to_row_key("volumes", volume))
    await call.propose(CreateBackupSchedule(_fill_dump_app_and_approval(call, spec, None, approve=True), body.run_now))
    row = call.state.volumes.get(spec.volume)
    warnings = [] if row is None else warn_of_missing_retention(spec, row.namespace)
    warnings += await _warn_about_foreign_backups(call, spec)
    return Response(
        Message(name=strip_namespace(body.name), message="Backup schedule created successfully", warnings=warnings),
        status=201,
    )


async def update(call: Call) -> Response:
    """Replace the spec of a backup schedule. Omitted secrets are unchanged."""
    # The command includes the stored passphrase and S3 key, unless the body replaces them.
    call.require_row_unchanged("backup_schedules", call.path["name"])
    known, body = _require_schedule(call), await call.decode_body(ScheduleBody)
    if strip_namespace(body.name) != strip_namespace(known.name):
        raise InvalidRequest(f"name: expected {strip_namespace(known.name)!r}, as in the path, got {body.name!r}")
    spec = replace(_make_backup_spec(call, body, known.spec), name=known.name)
    namespace = call.state.volumes[known.spec.volume].namespace
    if spec.dump is not None and split(spec.volume)[0] in (None, namespace):
        # Resolve the volume's key here. The cluster does so only when it applies the command, but the dump is checked
        # earlier.
        volume = find_or_make_row_key(
            make_namespace_lookup(call.state, "volumes"), namespace, strip_namespace(spec.volume)
        )
        spec = _fill_dump_app_and_approval(call, replace(spec, volume=volume), known.spec, approve=body.approve)
    await call.propose(UpdateBackupSchedule(spec))
    warnings = warn_of_missing_retention(spec, namespace)
    if _get_volume_and_target_key(spec) != _get_volume_and_target_key(known.spec):
        warnings += await _warn_about_foreign_backups(
            call, call.committed_state.backup_schedules.get(known.name, known).spec
        )
    return Response(
        Message(name=strip_namespace(known.name), message="Backup schedule updated successfully", warnings=warnings)
    )


def _get_volume_and_target_key(spec: BackupSpec) -> tuple[str | None, ...]:
    """Return the values that determine which stored backups a schedule sees: its volume and its target location."""
    target = spec.target
    place = (target.endpoint, target.bucket, target.prefix) if isinstance(target, S3Target) else (target.path,)
    return strip_namespace(spec.volume), *place


async def _warn_about_foreign_backups(call: Call, spec: BackupSpec) -> list[str]:
    """Return warnings about other clusters' backups in the target of a schedule that was just written."""
    state = call.committed_state
    volume = state.volumes.get(spec.volume)
    found = [] if volume is None else state.list_backup_schedules(volume.name)
    warnings = [
        await warn_about_earlier_backups(call, each)
        for each in found
        if strip_namespace(each.name) == strip_namespace(spec.name)
    ]
    return list(filter(None, warnings))


async def delete(call: Call) -> Response:
    """Delete a backup schedule. Its stored backups are kept."""
    name = call.path["name"]
    await call.propose(DeleteBackupSchedule(name))
    return Response(
        Message(name=strip_namespace(name), message="Backup schedule deleted; the backups stay where they are")
    )


async def run(call: Call) -> Response:
    """Start a backup now."""
    name = call.path["name"]
    outcome = await call.propose(TriggerBackup(name))
    if not isinstance(outcome, BackupStarted):
        raise InternalError(f"unexpected outcome of a trigger: {type(outcome).__name__}")
    schedule = call.state.backup_schedules.get(name)
    if schedule is not None and (claim := find_backup_blocker(call.state, schedule, call.now_s)) is not None:
        call.warnings.append(f"the backup is waiting for {claim.describe()}")
    return Response(StartedAnswer(strip_namespace(name), outcome.number, "Backup started successfully"), status=201)


async def verify_backup(call: Call) -> Response:
    """Verify the newest backup by reading all of it on the volume's node. The result is in `last_verification`."""
    name = call.path["name"]
    outcome = await call.propose(BeginVerification(name))
    if not isinstance(outcome, BackupStarted):
        raise InternalError(f"unexpected outcome of a verification: {type(outcome).__name__}")
    return Response(StartedAnswer(strip_namespace(name), outcome.number, "Verification started"), status=201)


async def list_backups(call: Call) -> Response:
    """List the stored backups of a schedule, newest first."""
    schedule = _require_schedule(call)
    volume = call.state.volumes[schedule.spec.volume]
    node_id = choose_restore_node(call, volume, call.query.text("node"))
    stored = await call.deps.nodes.call(node_id, LIST_STORED_BACKUPS, schedule.name)
    backups = select_readable_backups(call, schedule.spec, stored)
    newest = parse_backup_name(backups[0].name) if backups else None
    doubt = (
        ""
        if newest is None
        else explain_ambiguous_restore(list_restore_candidates(backups, newest.dump, volume.restored_line))
    )
    return await call.paginate(
        backups, lambda each: StoredItem(each.name, each.size_bytes, doubt if doubt and each is backups[0] else None)
    )


async def download(call: Call) -> StreamedResponse:
    """Download a backup as a compressed tar archive or dump. An encrypted backup is decrypted."""
    spec, name = _require_schedule(call).spec, parse_backup_name(call.path["backup"])
    if name is None:
        raise InvalidRequest(f"backup: expected the name of a stored backup, got {call.path['backup'][:200]!r}")
    require_readable_backup(call, spec, name.text)
    if name.dump:
        authorise_dump_commands(call.state, call.identity, spec.volume, None if spec.dump is None else spec.dump.app)
    node_id = choose_restore_node(call, call.state.volumes[spec.volume], call.query.text("node"))
    pieces = call.deps.volumes.read_stored(node_id, spec.name, name.text)
    call.note()
    return StreamedResponse(VolumeArchiveBody(pieces, call.services.closing), MEDIA_TYPES[name.compression])


_SCHEDULE = RouteTargetRow("backup_schedules", "name")
_PATH = "/backup-schedules"
_NODE = Parameter("node", description="the node that reads the target if the volume's own node is gone")
ROUTES = (
    make_list_route(BACKUP_SCHEDULE, _PATH, "backup_schedules.list_schedules", "List the backup schedules."),
    Route(
        method="POST",
        path=_PATH,
        access=Access.OPERATE,
        permission="volumes:update",
        handler=create,
        body=ScheduleBody,
        answer=Message,
        status=201,
    ),
    make_detail_route(
        BACKUP_SCHEDULE,
        _PATH + "/{name}",
        _SCHEDULE,
        "backup_schedules.get_schedule",
        "Get a backup schedule with its spec and its last backup.",
    ),
    Route(
        method="PUT",
        path=_PATH + "/{name}",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=update,
        body=ScheduleBody,
        answer=Message,
        subject=_SCHEDULE,
    ),
    Route(
        method="DELETE",
        path=_PATH + "/{name}",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=delete,
        answer=Message,
        subject=_SCHEDULE,
    ),
    Route(
        method="POST",
        path=_PATH + "/{name}/run",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=run,
        answer=StartedAnswer,
        status=201,
        subject=_SCHEDULE,
    ),
    Route(
        method="POST",
        path=_PATH + "/{name}/verify",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=verify_backup,
        answer=StartedAnswer,
        status=201,
        subject=_SCHEDULE,
    ),
    Route(
        method="GET",
        path=_PATH + "/{name}/backups",
        access=Access.VIEW,
        permission="volumes:read",
        handler=list_backups,
        parameters=(_NODE,),
        listing=ListEndpointSpec("backups", StoredItem),
        owner=_SCHEDULE,
    ),
    Route(
        method="GET",
        path=_PATH + "/{name}/backups/{backup}",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=download,
        parameters=(_NODE,),
        owner=_SCHEDULE,
        media_type=MEDIA_TYPES["zstd"],
        batchable=False,
    ),
)
RESOURCE_TYPES = (BACKUP_SCHEDULE,)
