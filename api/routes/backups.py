"""API routes for stack backups under the cluster's backup policy, and for their recovery points."""

import re
import sys
from collections.abc import Iterable, Iterator

import trio
from msgspec import UNSET, Struct
from msgspec.structs import replace

from api.dispatch.backup_repository import request_backup_check, use_repository
from api.dispatch.call import Call, raise_for_problems
from api.http.errors import Conflict, InvalidRequest, NotFound, require_feature_level
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.route import Route
from api.restores.host_paths import authorise_host_path_restore
from api.views.stack_backup import RecoveryPointItem, StackBackupItem, make_recovery_point_item, make_stack_backup_item
from consensus.authorization.access import Access
from consensus.commands import ForgetRecoveryPoint, RequestStackBackups, SetStackBackupSettings
from consensus.log.feature_levels import GUARDED_BACKUPS, SELECTED_FILES
from consensus.model.backup_policy import OFF, StackBackupSettings
from consensus.model.backup_selection import list_exclusion_patterns
from consensus.model.namespace import NAME_PATTERN, Name, strip_namespace
from consensus.model.ownership import Person
from consensus.model.recovery_point import NoSuchPoint, PointRetention, RecoveryPoint
from consensus.queries.backups import stack_backups
from consensus.queries.backups.host_path_backups import locate_included_host_paths, map_host_paths_to_nodes
from consensus.queries.backups.restores import find_volume
from consensus.queries.backups.stack_backups import get_stack_backup_state
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys
from runtime.backups.capture.rpcs import PROGRESS, Progress, Step
from runtime.backups.repository.errors import PointPinned
from runtime.backups.repository.repository import OrphanOrDamagedPoint, Repository
from runtime.backups.repository.wal_base_backups import remove_stack_wal
from runtime.volumes.results import VolumeError

_CHECK = Parameter("check", Kind.BOOLEAN, "check the recovery points again first, waiting up to 5 seconds")


class BackupRunBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The stacks to back up. Defaults to all stacks that you may back up, except those whose schedule is off."""

    stacks: list[Name] = []


class RequestedBackups(Struct, frozen=True):
    """The backups that were requested, and will start as soon as possible.

    Attributes:
        numbers: the backup number for each stack. A stack's backup has ended when `last.number` has reached this
            number.
        state: whether the cluster state is uploaded too.
    """

    numbers: dict[str, int]
    state: bool


def _check_stack_name_and_access(call: Call, name: str) -> str:
    if not re.fullmatch(NAME_PATTERN, name):
        raise InvalidRequest(f"stack: expected the name of a stack, got {name[:80]!r}")
    call.require_permission_in_namespace(name)
    return name


def _may_see_stack(call: Call, stack: str) -> bool:
    return call.reach.holds(stack) or call.identity.get_allowed_namespaces(get_read_permission("stack_backups")).holds(
        stack
    )


def _reject_clone_or_preview(call: Call, stack: str) -> None:
    """Raise NotFound, with the reason, if the stack is visible to the user but of a kind that has no backups."""
    kind = "clone" if stack in call.state.clones else "preview" if stack in call.state.previews else ""
    if kind and _may_see_stack(call, stack):
        call.require_permission_in_namespace(stack)
        raise NotFound(f"stack {stack!r} is a {kind}, and {kind}s are not backed up")


def _require_stack_covered_by_policy(call: Call) -> str:
    stack = call.path["stack_name"]
    _reject_clone_or_preview(call, stack)
    if not (_may_see_stack(call, stack) and stack_backups.is_covered_by_policy(call.state, stack)):
        raise NotFound(f"there is no stack {stack[:80]!r} that can be backed up")
    call.require_permission_in_namespace(stack)
    return stack


def list_permitted_stacks(call: Call) -> list[str]:
    if call.reach.namespaces is None:
        return stack_backups.list_stacks_covered_by_policy(call.state)
    return sorted(name for name in call.reach.namespaces if stack_backups.is_covered_by_policy(call.state, name))


async def _fetch_backup_progress(call: Call, stacks: list[str]) -> dict[str, Progress | None]:
    """Return the progress of each stack's running backup.

    It is None if one of the nodes that take part did not report its progress.
    """
    sums: dict[str, Progress | None] = {}

    async def ask(node_id: str, step: Step) -> None:
        try:
            own = await call.deps.nodes.call(node_id, PROGRESS, step)
        except VolumeError:
            sums[step.stack] = None
            return
        if known := sums.get(step.stack, Progress()):
            sums[step.stack] = Progress(known.done_bytes + own.done_bytes, known.total_bytes + own.total_bytes)

    async with trio.open_nursery() as nursery:
        for stack in stacks:
            if (run := get_stack_backup_state(call.state, stack).running) is not None:
                paths, _ = locate_included_host_paths(call.state, get_stack_backup_state(call.state, stack), call.now_s)
                volumes = stack_backups.list_volumes_to_back_up(call.state, stack)
                for node_id in {*paths.values(), *(each.node_id or "" for each in volumes)}:
                    nursery.start_soon(ask, node_id, Step(stack=stack, point=run.point))
    return sums


def _make_stack_backup_item(call: Call, stack: str, progress: Progress | None) -> StackBackupItem:
    item = make_stack_backup_item(call.state, stack, call.now_s)
    return item if progress is None else replace(item, done_bytes=progress.done_bytes, total_bytes=progress.total_bytes)


async def list_stack_backups(call: Call) -> Response:
    """List each stack's last successful backup, and any data that is not backed up."""
    running = list(filter(call.reach.holds, call.state.find(secondary_indexes.RUNNING_BACKUPS, True)))
    progress = await _fetch_backup_progress(call, running)
    stacks = list_permitted_stacks(call)
    if call.query.boolean(_CHECK.name):
        name = call.query.text("name")
        call.warnings += await request_backup_check(call, [each for each in stacks if each == name] or stacks)
    return await call.paginate(stacks, lambda stack: _make_stack_backup_item(call, stack, progress.get(stack)))


async def get_backup_status(call: Call) -> Response:
    """Get the backup status and settings of a stack."""
    stack = _require_stack_covered_by_policy(call)
    progress = await _fetch_backup_progress(call, [stack])
    return Response(_make_stack_backup_item(call, stack, progress.get(stack)))


async def set_backup_settings(call: Call) -> Response:
    """Replace the backup settings of a stack."""
    stack, settings = _require_stack_covered_by_policy(call), await call.decode_body(StackBackupSettings)
    call.require_row_unchanged("stack_backups", stack)
    present = get_stack_backup_state(call.state, stack).settings
    # Version 0.6.0 rejects settings with these fields.
    settings = replace(settings, include=(present.include if settings.include is UNSET else settings.include) or UNSET)
    has_images = (present if settings.images is UNSET else settings).images is not False
    settings = replace(settings, images=UNSET if has_images else False)
    if not set(settings.include or ()).issubset(present.include or ()):
        authorise_host_path_restore(call, "include")
    # A deploy has checked the names, and may create their volumes later.
    allowed = (settings if settings.from_file else present).excluded_volume_names
    raise_for_problems(settings.list_exclusion_size_problems(present))
    await call.raise_for_body_problems(
        settings.list_problems({*allowed, *map(strip_namespace, list_keys(call.state, "volumes", stack))})
    )
    raise_for_problems(_list_exclusion_and_path_problems(call.state, stack, settings, present))
    approves = settings.include and call.author.may_grant_node_access
    await call.propose(
        SetStackBackupSettings(stack, settings, Person(user_id=call.identity.user_id) if approves else None)
    )
    return Response(Message(name=stack, message="Backup settings updated"))


def _list_exclusion_and_path_problems(
    state: State, stack: str, settings: StackBackupSettings, present: StackBackupSettings
) -> Iterator[tuple[str, str]]:
    """Validate new exclusion patterns and host paths against the stack.

    Host paths from a compose file are exempt, since a deploy may add the mount after it sets the backup settings.
    """
    new = set(settings.exclude).difference(present.exclude)
    for name in (name for name in settings.excluded_volume_names if list_exclusion_patterns(new, name)):
        volume = find_volume(state, stack, name)
        require_feature_level(state.feature_level, SELECTED_FILES)
        if volume is not None and stack_backups.is_managed(state, volume.name):
            yield "exclude", f"expected no pattern for volume {name}, because its managed database needs all files"
        elif volume is not None and volume.type == "hostpath":
            yield "exclude", f"expected {volume.path}:PATTERN, because volume {name} is that host path"
    added = settings.included_host_paths - present.included_host_paths
    if (
        added
        and not settings.from_file
        and (unknown := added - (mounted := map_host_paths_to_nodes(state, stack)).keys())
    ):
        paths = ", ".join(sorted(mounted)[:10]) or "it has none"
        yield "include", f"expected a host path that the stack mounts ({paths}), got {min(unknown)[:80]!r}"


async def run_backups(call: Call) -> Response:
    """Back up stacks now."""
    body = await call.decode_body(BackupRunBody) if await call.has_body() else BackupRunBody()
    state = call.state
    for name in body.stacks:
        _reject_clone_or_preview(call, name)
    stacks = sorted(set(body.stacks)) or [
        stack
        for stack in list_permitted_stacks(call)
        if get_stack_backup_state(state, stack).settings.schedule != OFF and not stack_backups.is_removed(state, stack)
    ]
    command = RequestStackBackups(tuple(stacks), with_state=call.reach.everywhere and not body.stacks)
    await call.propose(command)
    # A backup that starts after this state snapshot includes everything that was written before this request.
    numbers = {stack: get_stack_backup_state(state, stack).next_number for stack in stacks}
    return Response(RequestedBackups(numbers, command.with_state), status=202)


async def list_recovery_points(call: Call) -> Response:
    """List the recovery points in the backup repository, newest first.

    The list includes those of deleted stacks and of other clusters.
    """
    stack, points, pinned = call.query.text("stack"), [], set[str]()
    names = call.reach.namespaces if stack is None else [_check_stack_name_and_access(call, stack)]
    with use_repository(call) as repository:
        for name in [None] if names is None else sorted(names):
            listing = await repository.list_points(name)
            points += [each for each in listing.points if call.may_read(each.name, each.provenance)]
            call.warnings += listing.manifest_errors
            pinned |= listing.pinned
    return await call.paginate(points, lambda point: make_recovery_point_item(call.state, point, pinned))


async def pin_recovery_point(call: Call) -> Response:
    """Pin a recovery point, so that it is kept regardless of the retention policy."""
    return await _set_recovery_point_pinned(call, is_pinned=True)


async def unpin_recovery_point(call: Call) -> Response:
    """Unpin a recovery point, so that the retention policy applies to it again."""
    return await _set_recovery_point_pinned(call, is_pinned=False)


async def _set_recovery_point_pinned(call: Call, *, is_pinned: bool) -> Response:
    stack, wanted = call.path["stack_name"], call.path["point_id"]
    if not _may_see_stack(call, stack):
        raise NotFound(f"there is no stack {stack[:80]!r}")
    stack = _check_stack_name_and_access(call, stack)
    if reason := stack_backups.explain_suspended_backups(call.state):
        raise Conflict(reason)
    # A leader of an earlier version would prune the point.
    require_feature_level(call.state.feature_level, GUARDED_BACKUPS)
    with use_repository(call) as repository:
        points = (await repository.list_points(stack)).points
        own = (each for each in points if call.may_read(stack, each.provenance))
        # A recovery point without a manifest has no known owner.
        point = await _require_recovery_point(
            repository, own, stack, wanted, or_unlisted=call.reach.everywhere and not is_pinned
        )
        try:
            await repository.set_pinned(point, is_pinned=is_pinned)
        except NoSuchPoint as error:
            raise NotFound(str(error)) from error
    call.note()
    message = f"Recovery point of stack {stack} {'pinned' if is_pinned else 'unpinned'}"
    return Response(Message(name=point.id, message=message))


async def _require_recovery_point(
    repository: Repository, points: Iterable[RecoveryPoint], stack: str, point_id: str, *, or_unlisted: bool
) -> RecoveryPoint | OrphanOrDamagedPoint:
    point: RecoveryPoint | OrphanOrDamagedPoint | None = next((each for each in points if each.id == point_id), None)
    if point is None and or_unlisted:
        point = next((each for each in await repository.find_orphans_and_damaged(stack) if each.id == point_id), None)
    if point is None:
        raise NotFound(f"stack {stack} has no recovery point {point_id[:80]!r}: `hivemind backup ls` lists the IDs")
    return point


async def delete_recovery_point(call: Call) -> Response:
    """Permanently delete a recovery point."""
    stack, wanted = _check_stack_name_and_access(call, call.path["stack_name"]), call.path["point_id"]
    if reason := stack_backups.explain_suspended_backups(call.state):
        raise Conflict(reason)
    with use_repository(call) as repository:
        listing = await repository.list_points(stack)
        point = await _require_recovery_point(repository, listing.points, stack, wanted, or_unlisted=True)
        running = get_stack_backup_state(call.state, stack).running
        if isinstance(point, OrphanOrDamagedPoint) and running is not None and running.point == point.id:
            raise Conflict(f"backup {point.id} is still running")
        if point.id in listing.pinned:
            raise PointPinned(stack, point.id)
        if repository.is_append_only:
            raise Conflict(
                f"the S3 key cannot delete: use `hivemind backup prune --delete {wanted[:80]}` with one that can"
            )
        if point.id in stack_backups.list_points_being_restored(call.state):
            raise Conflict(f"recovery point {point.id} is being restored")
        await call.propose(ForgetRecoveryPoint(stack, point.id))
        await repository.remove_point(point)
        orphans = await _prune_deleted_stack(call, repository, stack)
    note = f"; data without a manifest remains until `hivemind backup rm {stack} {orphans[0].id}`" if orphans else ""
    return Response(Message(name=point.id, message=f"Recovery point deleted{note}"))


async def _prune_deleted_stack(call: Call, repository: Repository, stack: str) -> list[OrphanOrDamagedPoint]:
    """Prune a deleted stack's data from the repository, and return its points that lack a manifest.

    For any other stack, the next backup does the pruning and reports such points.
    """
    if stack_backups.list_workloads(call.state, stack) or get_stack_backup_state(call.state, stack).running is not None:
        return []
    keep, failed = PointRetention(last=sys.maxsize), get_stack_backup_state(call.state, stack).failed_recovery_point_ids
    await repository.prune(stack, keep, before_s=call.now_s, failed=failed, resumes=False)
    if not (await repository.list_points(stack, repository.incarnation)).points:
        await remove_stack_wal(repository, stack)
    return [
        each for each in await repository.find_orphans_and_damaged(stack) if each.incarnation == repository.incarnation
    ]


_STACK = "/backups/stacks/{stack_name}"
ROUTES = (
    Route(
        method="GET",
        path="/backups/stacks",
        access=Access.VIEW,
        permission="backups:read",
        handler=list_stack_backups,
        parameters=(_CHECK,),
        listing=ListEndpointSpec("stacks", StackBackupItem),
        sifted=True,
    ),
    Route(
        method="GET",
        path=_STACK,
        access=Access.VIEW,
        permission="backups:read",
        handler=get_backup_status,
        answer=StackBackupItem,
        sifted=True,
    ),
    Route(
        method="PUT",
        path=_STACK,
        access=Access.OPERATE,
        permission="volumes:update",
        handler=set_backup_settings,
        body=StackBackupSettings,
        answer=Message,
        sifted=True,
    ),
    Route(
        method="POST",
        path="/backups/run",
        access=Access.OPERATE,
        permission="backups:create",
        handler=run_backups,
        body=BackupRunBody,
        answer=RequestedBackups,
        status=202,
    ),
    Route(
        method="GET",
        path="/backups/points",
        access=Access.VIEW,
        permission="backups:read",
        handler=list_recovery_points,
        listing=ListEndpointSpec("points", RecoveryPointItem),
        sifted=True,
    ),
    Route(
        method="DELETE",
        path=_STACK + "/points/{point_id}",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=delete_recovery_point,
        answer=Message,
        sifted=True,
        replicated=False,
    ),
    Route(
        method="POST",
        path=_STACK + "/points/{point_id}/pin",
        access=Access.OPERATE,
        permission="backups:create",
        handler=pin_recovery_point,
        answer=Message,
        sifted=True,
        replicated=False,
    ),
    Route(
        method="POST",
        path=_STACK + "/points/{point_id}/unpin",
        access=Access.OPERATE,
        permission="volumes:delete",
        handler=unpin_recovery_point,
        answer=Message,
        sifted=True,
        replicated=False,
    ),
)
