"""API routes for managed databases: data protection status, point-in-time recovery, and major upgrades."""

import math
from typing import Annotated

import trio
from msgspec import Meta, Struct
from msgspec.structs import replace

from api.dispatch.call import Call, raise_for_problems
from api.dispatch.operation_lock import lock_volume
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.dispatch.stored_backups import select_readable_ranges
from api.http.errors import Conflict, InvalidRequest, NotFound
from api.http.responses import Message, Response
from api.http.timestamp_parsing import parse_time
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.volume_data import choose_restore_node, require_backup_schedule
from api.specs import image_digest_pinning
from api.specs.secret_and_config_access import authorise_secret_and_config_use
from api.views.database import DatabaseItem, make_database_item
from consensus.apply import legacy_conflicts
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import AbortMajorUpgrade, BeginMajorUpgrade, CreateVolume, DeployApp, RestoreDatabase
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import NAMESPACE_OWNERSHIPS
from consensus.model.app_spec import AppSpec
from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.database import ARCHIVE_PERIOD_S, Database, DataFacts, ServerImage, guess_postgres_major
from consensus.model.health_check import HealthCheck
from consensus.model.image import image_fields
from consensus.model.image_and_env_validation import image_problems
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import Name, format_for_command, strip_namespace
from consensus.model.operation import OperationStage, OperationStep
from consensus.model.volume import Volume
from consensus.queries.backups.lost_data import warn_of_unused_sources
from consensus.queries.backups.undo_copies import describe_retention
from consensus.queries.backups.wal_archives import list_readable_wal_archives
from consensus.queries.namespace_authorization import WORKLOADS, make_namespace_lookup
from consensus.queries.namespace_ownership import has_earlier_owners
from consensus.queries.nodes.restart_during_drain import explain_restart_blocker
from consensus.queries.operations.operation_conflicts import explain_database_change_refusal
from consensus.queries.volumes.copy_records import describe_unreachable_data, find_live_copy
from consensus.queries.volumes.databases import apply_server_image
from consensus.store.name_resolution import find_or_make_row_key
from runtime.databases.peer_calls import RANGES, RESTORE, Restored, RestoreRequest
from runtime.volumes.backups.naming_and_retention import parse_backup_name

_RESTORED_PATH = "/restored"
_MAX_NAME_LENGTH = 63
_SERVER_START_TIMEOUT_S = 300.0
_INHERITED_APP_FIELDS = (
    *("namespace", "resolve_image", "pull_policy", "entrypoint", "command", "args", "secrets", "configs"),
    *("user", "group_add", "fs_group", "read_only", "scratch", "shm_size", "ulimits", "stop_signal", "tolerations"),
)
"""The fields that a restored database's app inherits from the live app."""


class RestoreRangeView(Struct, frozen=True, kw_only=True):
    """A time range for point-in-time recovery. The database can be restored to any second from `first` to `last`.

    Attributes:
        is_present: whether the range belongs to the database's current data. Other ranges are from before a restore or
            an upgrade, or from another cluster.
        history: the ID of one continuous history of the data. Each restore, upgrade and new database starts a new
            history.
        is_latest: whether a restore to ``latest`` uses this range. It is false for all ranges if the history must be
            named explicitly.
        cluster_id, node_id: where the server ran at the history's last base backup; null if unknown.
        size_bytes: the size of the server's databases at that time.
    """

    schedule: str
    first: str
    last: str
    is_present: bool
    history: str = ""
    is_latest: bool = False
    cluster_id: str | None = None
    node_id: str | None = None
    size_bytes: int | None = None


class RestoreRangesAnswer(Struct, frozen=True, kw_only=True):
    """The time ranges that a database's WAL archives can restore, oldest first.

    Attributes:
        problems: why some schedules' targets could not be read, and which times cannot be decrypted with the
            passphrase.
    """

    name: str
    namespace: str
    ranges: list[RestoreRangeView]
    problems: list[str]


class DatabaseRestoreBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request for point-in-time recovery of a database.

    Attributes:
        to: an RFC 3339 time, in UTC by default. The result contains the transactions committed by then. ``latest``
            means the end of the archive.
        history: the ID of the data history to restore from, as listed with the restore ranges. Defaults to the history
            with the newest real data, skipping the history of a new, empty database.
        node: the node that receives the data if the database's node is lost. Defaults to any node.
        replace: whether to replace the live database's data. By default, the data goes to a new app and a new volume.
        new_name: the name of that new app and volume. Defaults to the database's name with ``-restored`` appended.
        schedule: the backup schedule whose target is read. Defaults to any schedule that covers the time.
        dry_run: whether to only check that the time can be restored.
    """

    to: Annotated[str, Meta(min_length=1, max_length=64)]
    replace: bool = False
    new_name: Name | None = None
    schedule: str | None = None
    dry_run: bool = False
    history: Annotated[str, Meta(pattern=r"^[0-9a-f]{8}$")] | None = None
    node: str | None = None


class DatabaseRestoreAnswer(Struct, frozen=True, kw_only=True):
    """The result of a database restore.

    Attributes:
        name: the app that has the restored data, which is in `volume`.
        backup: the base backup on which the WAL was replayed.
        warnings: warnings about damaged backups that were skipped, and about other data histories that the user may
            have meant to restore.
    """

    name: str
    namespace: str
    volume: str
    restored_to: str
    schedule: str
    backup: str
    message: str
    history: str = ""
    warnings: list[str] = []


class DatabaseUpgradeBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to upgrade a database to the major version of `image`.

    Attributes:
        check: whether to only do a dry run on a snapshot, and list what the upgrade would drop. The app keeps running.
    """

    image: Annotated[str, Meta(min_length=1, max_length=512)]
    check: bool = False


class DatabaseUpgradeAnswer(Struct, frozen=True, kw_only=True):
    """An upgrade that has started. The database's `upgrade` field shows its progress and result."""

    name: str
    namespace: str
    id: str
    message: str
    warnings: list[str]


DATABASE = ResourceType(
    name="Database",
    plural="databases",
    permission="apps:read",
    table="databases",
    item=lambda context, key: make_database_item(context.state, context.state.databases[key], context.databases.read),
    listing=ListEndpointSpec("databases", DatabaseItem),
    strings={"volume": "volume_name"},
)


def _require_database(call: Call) -> tuple[Database, DataFacts]:
    """Return the managed database that the path names, and the facts about its data. Raises NotFound, Conflict."""
    app = call.require_row_named_in_path(call.state.apps, "app_name", "app")
    database = call.state.databases.get(app.name)
    if database is None or app.spec.database is None:
        raise NotFound(f"app {strip_namespace(app.name)!r} is not a database: give it `database: postgres` first")
    if database.data is None:
        raise Conflict(f"database {strip_namespace(app.name)!r} has not run yet, so its volume is not known")
    return database, database.data


def _choose_archive_reader_node(call: Call, database: Database, data: DataFacts, requested: str | None = None) -> str:
    """Choose the node that reads the WAL archives. Raises Conflict if the database has no archive."""
    if not list_readable_wal_archives(call.state, data):
        raise Conflict(
            f"database {strip_namespace(database.app)!r} has no archive, because volume"
            f" {strip_namespace(data.volume)!r} has no backup"
            " schedule of its files, and `hivemind backup init` has not run: see `hivemind help postgres-recovery`"
        )
    return choose_restore_node(call, call.state.volumes[data.volume], requested)


async def list_restore_ranges(call: Call) -> Response:
    """List the time ranges available for point-in-time recovery of a database."""
    database, data = _require_database(call)
    ranges, problems = [], []
    if list_readable_wal_archives(call.state, data):
        found = await call.deps.nodes.call(_choose_archive_reader_node(call, database, data), RANGES, database.app)
        problems = [f"schedule {strip_namespace(name)}: {problem}" for name, problem in found.problems.items()]
        ranges = [
            RestoreRangeView(
                schedule=strip_namespace(each.schedule),
                first=format_utc(each.first_s),
                last=format_utc(each.last_s),
                is_present=each.is_present,
                history=each.history,
                is_latest=each.is_latest,
                cluster_id=each.cluster or None,
                node_id=each.node or None,
                size_bytes=each.size_bytes,
            )
            for each in select_readable_ranges(call, database.namespace, found.ranges)
        ]
    name = strip_namespace(database.app)
    return Response(RestoreRangesAnswer(name=name, namespace=database.namespace, ranges=ranges, problems=problems))


async def restore_database(call: Call) -> Response:
    """Restore a database to a point in time, from a base backup and the archived WAL.

    By default the result is a new app without a network, in which `exec` can read the data. With `replace`, the live
    database restarts with the restored data, and its current data is kept for an undo. The request returns when the
    data is ready.
    """
    body = await call.decode_body(DatabaseRestoreBody)
    database, data = _require_database(call)
    at_s = None if body.to == "latest" else _parse_restore_time(call, body.to)
    if body.replace and body.new_name is not None:
        raise InvalidRequest("new_name: expected none with replace: the database keeps its name")
    if body.replace and (
        upgrading := explain_database_change_refusal(call.state, database.app)
        or legacy_conflicts.explain_upgrade_conflict(call.state, database.app)
    ):
        raise Conflict(upgrading)
    if body.dry_run:
        return await _restore_database(call, body, at_s)
    node_id = _choose_archive_reader_node(call, database, data, body.node)
    title = f"the point-in-time restore of database {strip_namespace(database.app)}"
    async with lock_volume(
        call,
        data.volume,
        node_id,
        title,
        step=OperationStep.UNDO,
        activity=OperationStage.POINT_RESTORE,
        replaces=body.replace,
    ):
        await _wait_for_server_start(call, database.app)
        return await _restore_database(call, body, at_s)


async def _wait_for_server_start(call: Call, app: str) -> None:
    """Wait until the database's server has started. After a stack restore, its volume is unknown until then."""
    replica = call.deps.replica
    with trio.move_on_after(_SERVER_START_TIMEOUT_S):
        while (row := replica.state.databases.get(app)) is not None and row.data is None:
            await replica.wait_for_change(databases=replica.state.databases)


async def _restore_database(call: Call, body: DatabaseRestoreBody, at_s: float | None) -> Response:
    database, data = _require_database(call)
    spec, node_id = call.state.apps[database.app].spec, _choose_archive_reader_node(call, database, data, body.node)
    if body.replace and (problem := explain_restart_blocker(call.state, data.volume, node_id)):
        raise Conflict(problem)
    name = (
        strip_namespace(database.app)
        if body.replace
        else body.new_name or f"{strip_namespace(database.app)[: _MAX_NAME_LENGTH - 9]}-restored"
    )
    volume = data.volume if body.replace else await _check_can_create_restored_app(call, spec, name)
    schedule = ""
    if body.schedule is not None:
        schedule = (
            POLICY_ARCHIVE
            if strip_namespace(body.schedule) == POLICY_ARCHIVE
            else require_backup_schedule(call, body.schedule).name
        )
    request = RestoreRequest(
        app=database.app,
        at_s=at_s,
        into=volume,
        history=body.history or "",
        replaces=body.replace,
        schedule=schedule,
        dry_run=body.dry_run,
        any_owner=database.namespace not in call.ownership_filter.namespaces,
    )
    request = await _limit_to_readable_history(call, node_id, database, request)
    restored = await call.deps.nodes.call(node_id, RESTORE, request)
    if body.history not in (None, restored.history):
        raise Conflict(f"history: node {node_id} cannot select one, because it runs an earlier version")
    warnings = [*restored.warnings, *(_warn_about_later_backups(call, data, restored) if at_s is None else ())]
    unused = warn_of_unused_sources(call.state, call.state.volumes[data.volume], math.inf, is_preview=body.dry_run)
    if body.replace and unused:
        warnings.append(unused)
    at_s = restored.until_s if at_s is None else at_s
    when = f"{format_utc(at_s)[:19].replace('T', ' ')} UTC"
    if body.dry_run:
        message = _describe_dry_run_restore(call, name, data, restored, when, replaces=body.replace)
    elif body.replace:
        message = await _replace_live_data(call, database, data, node_id, restored, when)
    else:
        spec = spec if restored.image is None else apply_server_image(spec, data.volume, restored.image)
        row = Volume(
            name=volume,
            namespace=spec.namespace,
            created_at_s=call.now_s,
            node_id=node_id,
            migrations=restored.migrations,
        )
        await call.propose(CreateVolume(volume=row, engine_name=restored.engine_name))
        await call.copy_for_next_command().propose(
            DeployApp(_make_restored_app_spec(call, spec, name, restored.directory))
        )
        argument = format_for_command(name, spec.namespace)
        message = (
            f"App {name} has the data of {when}. It has no network: `hivemind exec -it {argument} -- psql -U"
            f" {data.superuser}` reads it. Delete the app and its volume {name} when you are done"
        )
    answer = DatabaseRestoreAnswer(
        name=name,
        namespace=database.namespace,
        volume=strip_namespace(volume),
        restored_to=format_utc(at_s),
        schedule=strip_namespace(restored.schedule),
        backup=restored.backup,
        history=restored.history,
        message=f"{message}. The restored data is from {restored.origin}" if restored.origin else message,
        warnings=warnings,
    )
    return Response(answer)


async def _limit_to_readable_history(
    call: Call, node_id: str, database: Database, request: RestoreRequest
) -> RestoreRequest:
    """Return `request` for a history that the user may read. Raises NotFound.

    Nodes omit the histories of earlier owners, but during an upgrade the node may be too old for that.
    """
    state, namespace = call.state, database.namespace
    if request.any_owner or state.feature_level >= NAMESPACE_OWNERSHIPS or not has_earlier_owners(state, namespace):
        return request
    ranges = (await call.deps.nodes.call(node_id, RANGES, database.app)).ranges
    readable = select_readable_ranges(call, namespace, ranges)
    if len(readable) == len(ranges):
        return request
    wanted = [
        each
        for each in readable
        if request.history in ("", each.history) and (request.at_s is None or each.first_s - 1 < request.at_s)
    ]
    if not wanted:
        raise NotFound(f"the archive of database {strip_namespace(database.app)!r} has no such time or history")
    return replace(request, history=max(wanted, key=lambda each: each.first_s).history)


def _warn_about_later_backups(call: Call, data: DataFacts, restored: Restored) -> list[str]:
    """Warn about backups that are newer than the end of the WAL archive, as happens if archiving has been failing."""
    base = parse_backup_name(restored.backup)
    line = None if base is None else base.line
    return [
        f"the archive ends before the last backup of schedule {strip_namespace(each.name)}, of"
        f" {format_utc(good.started_at_s)}"
        for each in call.state.list_backup_schedules(data.volume)
        if (good := each.last_good) is not None and good.started_at_s > restored.until_s + 2 * ARCHIVE_PERIOD_S
        # Otherwise the backup is of other data, such as that of a new, empty database.
        if (name := parse_backup_name(good.stored)) is not None and name.line == line
    ]


def _parse_restore_time(call: Call, text: str) -> float:
    try:
        at_s = parse_time(text)
    except ValueError as error:
        raise InvalidRequest(f"to: {error}; 'latest' is the end of the archive") from None
    # The last second of a range may end a moment from now.
    if not 0 <= at_s <= call.now_s + 1:
        raise InvalidRequest(f"to: expected a time in the past, got {text!r}; it is {format_utc(call.now_s)}")
    return at_s


async def _check_can_create_restored_app(call: Call, spec: AppSpec, name: str) -> str:
    """Check that the new app and volume can be created, before the slow restore, and return the volume's key."""
    state, namespace = call.state, spec.namespace
    for permission in ("apps:create", "volumes:create"):
        call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, permission), namespace)
    volume = find_or_make_row_key(make_namespace_lookup(state, "volumes"), namespace, name)
    app = find_or_make_row_key(make_namespace_lookup(state, *WORKLOADS), namespace, name)
    if volume in state.volumes or app in state.apps or app in state.jobs:
        raise Conflict(f"new_name: there is an app or a volume {name!r} already: delete both, or choose another name")
    beside = _make_restored_app_spec(call, spec, name, "")
    authorise_secret_and_config_use(call, beside)
    call.is_recovery = True
    await call.perform_dry_run(
        CreateVolume(Volume(name=volume, namespace=namespace, created_at_s=call.now_s)), DeployApp(beside)
    )
    return volume


def _make_restored_app_spec(call: Call, live: AppSpec, name: str, directory: str) -> AppSpec:
    """Return the spec of the separate app for a restored database.

    It has no network, because it would otherwise run the live database's jobs and subscriptions.
    """
    spec = to_user_facing_spec(call.state, live)
    data = VolumeMount(name=name, mount_path=_RESTORED_PATH, no_copy=True)
    return AppSpec(
        **{field: getattr(spec, field) for field in _INHERITED_APP_FIELDS},
        **image_fields(spec),
        name=name,
        env={**spec.env, "PGDATA": f"{_RESTORED_PATH}/{directory}".removesuffix("/")},
        resources=replace(spec.resources, cpu=0, memory=0),
        volumes=[data, *(each for each in spec.volumes if each.read_only and not each.per_replica)],
        binds=[each for each in spec.binds if each.read_only],
        network_mode="none",
        image_volumes="discard",
        health_check=HealthCheck(command=["pg_isready", "-q"], interval="5s", start_period="5m"),
    )


def _describe_dry_run_restore(
    call: Call, name: str, data: DataFacts, restored: Restored, when: str, *, replaces: bool
) -> str:
    image = "" if restored.image is None else f", with {restored.image.image}"
    if not replaces:
        return f"A new app {name} would get the data of {when}{image}"
    kept = _describe_replaced_data_retention(call, data, "Its current data")
    return f"Database {name} loses all commits after {when}, and restarts{image}{kept}"


def _describe_replaced_data_retention(call: Call, data: DataFacts, subject: str) -> str:
    """Return an extra sentence about what happens to the replaced data, or "" if the volume has none."""
    volume = call.state.volumes[data.volume]
    live = find_live_copy(call.state, volume.name, volume.node_id)
    if live is None or live.status != "present":
        return ""
    if absent := describe_unreachable_data(call.state, volume):
        return f". {absent.removesuffix('.')}"
    return f". {subject} is kept {describe_retention(call.state, volume)}"


async def _replace_live_data(
    call: Call, database: Database, data: DataFacts, node_id: str, restored: Restored, when: str
) -> str:
    command = RestoreDatabase(
        app=database.app,
        volume=data.volume,
        node_id=node_id,
        engine_name=restored.engine_name,
        cause=f"the restore to {when}",
        image=restored.image,
        migrations=restored.migrations,
    )
    kept = _describe_replaced_data_retention(call, data, "The previous data")
    await call.propose(command)
    return f"Database {strip_namespace(database.app)} restarts with the data of {when}{kept}"


async def upgrade_database(call: Call) -> Response:
    """Start a major version upgrade of a database. The request returns immediately.

    After a check, the app is stopped while its data is converted. If the new version does not start, the upgrade is
    rolled back. Otherwise the previous data is kept for an undo.
    """
    body = await call.decode_body(DatabaseUpgradeBody)
    database, data = _require_database(call)
    raise_for_problems(image_problems("image", body.image))
    if (major := guess_postgres_major(body.image)) is not None and major <= data.major:
        raise InvalidRequest(
            f"image: expected a later version than PostgreSQL {data.major}, got {body.image!r};"
            " a minor version needs only a deploy"
        )
    spec = apply_server_image(call.state.apps[database.app].spec, data.volume, ServerImage(image=body.image))
    authorise_secret_and_config_use(call, spec)
    pins = await image_digest_pinning.resolve_digests(
        call, image_digest_pinning.list_unresolved_images(spec), spec.namespace
    )
    await call.propose(BeginMajorUpgrade(database.app, ServerImage(**image_fields(pins.pin_spec(spec))), body.check))
    begun = call.state.databases.get(database.app)
    answer = DatabaseUpgradeAnswer(
        name=strip_namespace(database.app),
        namespace=database.namespace,
        id="" if begun is None or begun.upgrade is None else begun.upgrade.id,
        message="Check started" if body.check else "Upgrade started",
        warnings=[*pins.warnings, *call.image_warnings],
    )
    return Response(answer, status=202)


async def cancel_database_upgrade(call: Call) -> Response:
    """Cancel a major upgrade in progress. The app restarts with its previous data and image."""
    key = call.require_row_named_in_path(call.state.apps, "app_name", "app").name
    known = call.state.databases.get(key)
    # An upgrade may be waiting for the server to start on restored data.
    database = known if known is not None and known.upgrade is not None else _require_database(call)[0]
    if database.upgrade is None or not database.upgrade.is_active:
        raise Conflict(f"database {strip_namespace(database.app)!r} is not being upgraded")
    problem = "It was cancelled" if database.upgrade.start else "It was cancelled. The data is unchanged"
    await call.propose(AbortMajorUpgrade(database.app, database.upgrade.id, problem))
    return Response(Message(name=strip_namespace(database.app), message="Upgrade cancelled"))


_PATH, _APP = "/databases/{app_name}", RouteTargetRow("apps", "app_name")
ROUTES = (
    make_list_route(DATABASE, "/databases", "databases.list_databases", "List the databases."),
    make_detail_route(
        DATABASE,
        _PATH,
        RouteTargetRow("databases", "app_name"),
        "databases.get_database",
        "Get a database with its protection and its archives.",
    ),
    Route(
        method="GET",
        path=_PATH + "/restore-ranges",
        access=Access.VIEW,
        permission="volumes:read",
        handler=list_restore_ranges,
        owner=_APP,
        answer=RestoreRangesAnswer,
    ),
    Route(
        method="POST",
        path=_PATH + "/restore",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=restore_database,
        owner=_APP,
        body=DatabaseRestoreBody,
        answer=DatabaseRestoreAnswer,
        replicated=False,
    ),
    Route(
        method="POST",
        path=_PATH + "/upgrade",
        access=Access.OPERATE,
        permission="apps:update",
        handler=upgrade_database,
        subject=_APP,
        body=DatabaseUpgradeBody,
        answer=DatabaseUpgradeAnswer,
        status=202,
    ),
    Route(
        method="DELETE",
        path=_PATH + "/upgrade",
        access=Access.OPERATE,
        permission="apps:update",
        handler=cancel_database_upgrade,
        subject=_APP,
        answer=Message,
    ),
)
RESOURCE_TYPES = (DATABASE,)
