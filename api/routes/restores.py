"""API routes to restore a stack from a backup, and to list, get and undo its restores."""

import re
from typing import Annotated, Literal

from msgspec import Meta, Struct
from msgspec.structs import asdict, replace

from api.deploy_engine.commit.execution import DeployedObject, describe_object_change
from api.dispatch.call import Call, raise_for_problems
from api.http.errors import Conflict, InvalidRequest, NotFound, require_feature_level
from api.http.responses import Response
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.route import Route
from api.restores import host_paths
from api.restores.saved_deploy_state import skip_migrations
from api.routes.backup_policy import parse_backup_target
from api.views.backup_schedule import S3Body
from api.views.stack_restore import RestoreDetail, make_restore_detail
from consensus.authorization.access import CHANGE_NODES, Access
from consensus.commands import AdvanceRestore, ReleaseRestore
from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.backup import DirectoryTarget
from consensus.model.backup_selection import HostPathChoices, list_host_path_problems, split_node_and_path
from consensus.model.namespace import NAME_PATTERN
from consensus.model.recovery_point import NoSuchPoint, RepositoryAccess, parse_selector_cutoff
from consensus.model.restore import Restore, RestoreStatus, make_restore_id
from consensus.queries.backups import restore_undo, restores
from consensus.queries.backups.stack_backups import NO_POLICY, is_covered_by_policy
from consensus.store.state import State
from runtime.backups.repository.errors import NoRepository, WrongPassphrase
from runtime.backups.repository.repository import Repository
from runtime.stores.retries import limit_retries_to_seconds
from runtime.stores.store import StoreError
lazy from api.restores import submission
lazy from api.restores.image_overrides import replace_images
lazy from api.restores.selected_volumes import require_restorable_volumes, select_volumes
lazy from api.restores.stack_replacement import SwapPlan
lazy from runtime.stores.location import open_location

PointChoice = Annotated[str, Meta(min_length=1, max_length=100)]
ImageName = Annotated[str, Meta(min_length=1, max_length=512)]
VolumeName = Annotated[str, Meta(min_length=1, max_length=255)]
Action = Literal["restore", "cancel", "release"]


class RestoreRepository(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A backup repository to restore from, such as another cluster's.

    The repository is only read, and the cluster discards its keys after the restore.
    """

    target: DirectoryTarget | S3Body
    passphrase: Annotated[str, Meta(min_length=1, max_length=1 << 16)]


class StackRestoreBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The optional request body for restoring a stack.

    Attributes:
        point: the ID of a recovery point, or a time, which selects the newest point at or before it. By default, the
            newest point is used, and a managed database that has lost its data also replays all commits archived since
            that point.
        repository: the repository to read. Defaults to the backup policy's repository. Only admins may set it.
        dry_run: whether to only check the restore, and report what it would change.
        skip_migrations: whether to start the services without running their migrations. A recovery point created by
            version 0.6.0 may contain a migration that was rolled back.
        salvage: whether to restore a damaged point, with zeros in place of the lost data. The warnings name the files.
        host_paths: additional host paths to restore, as ``/PATH`` or ``NODE:/PATH``. Needs permission ``nodes:update``.
        only_host_paths: whether to restore only the host paths, and leave the volumes, specs and secrets unchanged.
            `point` then defaults to the newest point that contains these paths.
        images: overrides for the images saved in the point, keyed by service, or by ``SERVICE/CONTAINER`` for a sidecar
            container.
        pull: whether to use the current image of a tag if neither the point nor the registry has the saved digest.
        volumes: if set, only these volumes and `host_paths` are restored, and no specs or secrets.
    """

    point: PointChoice | None = None
    repository: RestoreRepository | None = None
    dry_run: bool = False
    skip_migrations: bool = False
    salvage: bool = False
    host_paths: HostPathChoices = ()
    only_host_paths: bool = False
    images: Annotated[dict[str, ImageName], Meta(max_length=1000)] = {}
    pull: bool = False
    volumes: Annotated[tuple[VolumeName, ...], Meta(min_length=1, max_length=1000)] | None = None


class StackUndoBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The optional request body for undoing a stack restore.

    Attributes:
        number: the restore to undo. Required if a later restore was cancelled, or failed without changing anything.
        dry_run: whether to only report what the undo would do.
    """

    dry_run: bool = False
    number: Annotated[int, Meta(ge=1, le=2**53)] | None = None


class RestoreStarted(RestoreDetail, frozen=True, kw_only=True):
    """The restore that a request has started or ended.

    Attributes:
        action: normally `restore`. An undo may instead `cancel` a restore in progress, or `release` a stack that a
            failed restore keeps stopped.
        changes: the objects that the restore creates, updates or deletes.
    """

    action: Action
    changes: list[DeployedObject]


async def restore_stack(call: Call) -> Response:
    """Restore the specs, secrets and data of a stack or namespace from a recovery point.

    The stack does not have to exist. If it does, it keeps serving while the data is fetched. It is then stopped,
    replaced atomically, and started.
    """
    stack = require_visible_stack_name(call)
    body = await call.decode_body(StackRestoreBody) if await call.has_body() else StackRestoreBody()
    validate_point_selector(body.point)
    raise_for_problems(("host_paths", text) for text in list_host_path_problems(body.host_paths))
    if body.only_host_paths and not body.host_paths:
        raise InvalidRequest("only_host_paths: expected `host_paths` too")
    if body.volumes is not None:
        if body.only_host_paths or body.images or body.pull or body.skip_migrations:
            raise InvalidRequest("volumes: expected none of only_host_paths, images, pull and skip_migrations with it")
        require_feature_level(call.state.feature_level, PARTIAL_RESTORES)
    if body.repository is None and call.state.backup_policy is None:
        raise Conflict(f"{NO_POLICY}, or read another cluster's backups with --from (`repository` in the API)")
    submission.authorise_restore(call, stack)
    if body.host_paths:
        host_paths.authorise_host_path_restore(call, "host_paths")
    access = None if body.repository is None else await _unlock_backup_repository(call, body.repository)
    needed = [split_node_and_path(each)[1] for each in body.host_paths if body.only_host_paths]
    found = await submission.load_recovery_point(
        call, stack, body.point, access, salvages=body.salvage, host_paths=needed, volumes=body.volumes or ()
    )
    paths = host_paths.plan_host_path_restores(call.state, found.point, found.contents, body.host_paths)
    warnings = tuple(host_paths.warn_about_host_paths(call.state, found.point, paths))
    if body.only_host_paths:
        if body.images or body.pull:
            raise InvalidRequest("images, pull: expected neither with only_host_paths, which changes no service")
        if not is_covered_by_policy(call.state, stack):
            raise Conflict(f"only_host_paths: there is no stack {stack!r}; restore it together with its host paths")
        author = submission.make_restore_author(call)
        row = Restore(
            stack=stack, author=author, source=found.source, paths=paths, has_only_paths=True, warnings=warnings
        )
        return make_restore_response(call, *await submission.admit_and_commit_restore(call, row, dry_run=body.dry_run))
    if body.point is None and found.doubt:
        raise Conflict(f"point: expected a recovery point, because {found.doubt}")
    if body.volumes is not None:
        require_restorable_volumes(call.state, found, body.volumes)
        found = replace(found, volumes=tuple(select_volumes(found, body.volumes)))
        volumes = submission.enable_wal_replay_for_lost_data(call.state, found) if body.point is None else found.volumes
        row = Restore(
            stack=stack,
            author=submission.make_restore_author(call),
            source=found.source,
            volumes=host_paths.keep_excluded(call.state, found.point, volumes),
            paths=paths,
            has_only_data=True,
            warnings=warnings if paths else (),
        )
        return make_restore_response(call, *await submission.admit_and_commit_restore(call, row, dry_run=body.dry_run))
    host_paths.reject_stranded_host_volumes(call.state, found.point, found.contents, paths)
    if body.images or body.pull:
        found = await replace_images(call, found, body.images, pull=body.pull)
    volumes = submission.enable_wal_replay_for_lost_data(call.state, found) if body.point is None else found.volumes
    volumes = host_paths.keep_excluded(call.state, found.point, volumes)
    row = submission.make_restore(
        call, kind="restore", source=found.source, contents=found.contents, volumes=volumes, warnings=found.warnings
    )
    row = replace(row, paths=paths, warnings=(*row.warnings, *warnings))
    if body.skip_migrations:
        row = skip_migrations(row, found.contents)
    stored = {each.name for each in found.point.images_outside_cluster_registry}
    return make_restore_response(
        call, *await submission.admit_and_commit_restore(call, row, dry_run=body.dry_run, stored=stored)
    )


async def undo_stack_restore(call: Call) -> Response:
    """Undo the last restore of a stack, or cancel it if it has not replaced anything yet.

    An undo is itself a restore, which the next undo reverses.
    """
    stack = require_visible_stack_name(call)
    body = await call.decode_body(StackUndoBody) if await call.has_body() else StackUndoBody()
    state = call.state
    if (newest := restores.find_newest_restore(state, stack)) is None:
        raise NotFound(f"stack {stack!r} has no restore to undo")
    submission.authorise_restore(call, stack)
    is_open, row = not newest.status.is_final, restore_undo.find_undoable_restore(state, stack)
    obstacle = (
        "its previous state is no longer kept" if row is None else restore_undo.explain_why_not_undoable(state, row)
    )
    if body.number not in (None, (newest if is_open else row or newest).number):
        raise Conflict(f"number: restore {body.number} is not the last one that has changed stack {stack!r}")
    if row is not None and not obstacle and (row is newest or not is_open):
        if body.number is None and (later := _find_later_no_op_restore(state, row)) is not None:
            raise Conflict(
                f"restore {later.number} of stack {stack!r} has changed nothing, so there is nothing to undo. To return"
                f" to the state before the earlier restore {row.number}, and lose the deploys and writes since, run"
                f" `hivemind backup undo {stack} --number {row.number}`"
            )
        undo = restore_undo.make_undo_restore(state, row, submission.make_restore_author(call))
        return make_restore_response(call, *await submission.admit_and_commit_restore(call, undo, dry_run=body.dry_run))
    if not (is_open or newest.lacks_data):
        raise Conflict(f"the restore of stack {stack!r} cannot be undone: {obstacle}")
    message = f"cancelled by {call.identity.username}"
    if newest.is_swapped:
        message += " after it had replaced the data" + (f", which cannot be undone: {obstacle}" * (row is newest))
    cancel = AdvanceRestore(newest.id, newest.version, RestoreStatus.CANCELLED, message)
    if not body.dry_run:
        await call.propose(cancel if is_open else ReleaseRestore(newest.id, starts=True))
    return make_restore_response(
        call, call.state.restores.get(newest.id, newest), SwapPlan([], []), "cancel" if is_open else "release"
    )


def _find_later_no_op_restore(state: State, row: Restore) -> Restore | None:
    """Return the newest restore after `row` that changed nothing, if there is one.

    The user may mean to undo that restore, so the undo must not silently revert the earlier `row` instead.
    """
    later = (each for each in reversed(state.list_restores(row.stack)) if each.number > row.number)
    return next((each for each in later if each.kind != "undo" and not each.is_swapped), None)


async def list_stack_restores(call: Call) -> Response:
    """List the retained restores of a stack, newest first."""
    state = call.state
    rows = state.list_restores(require_visible_stack_name(call))
    return await call.paginate(rows[::-1], lambda row: make_restore_detail(state, row))


async def get_stack_restore(call: Call) -> Response:
    """Get a restore of a stack, with its progress or its result."""
    stack, number = require_visible_stack_name(call), call.path["number"]
    if not re.fullmatch(r"[0-9]{1,18}", number):
        raise InvalidRequest(f"number: expected the number of a restore, got {number[:40]!r}")
    if (row := call.state.restores.get(make_restore_id(stack, int(number)))) is None:
        raise NotFound(f"stack {stack!r} has no restore {number}")
    return Response(make_restore_detail(call.state, row))


def validate_point_selector(point: str | None) -> None:
    try:
        parse_selector_cutoff(point)
    except NoSuchPoint as error:
        raise InvalidRequest(f"point: {error}") from None


def parse_stack_name_from_path(call: Call) -> str:
    if not re.fullmatch(NAME_PATTERN, stack := call.path["stack_name"]):
        raise InvalidRequest(f"stack_name: expected lowercase letters, digits, '.', '_' and '-', got {stack[:80]!r}")
    return stack


def require_visible_stack_name(call: Call) -> str:
    if not call.identity.get_allowed_namespaces(get_read_permission("apps")).holds(
        stack := parse_stack_name_from_path(call)
    ):
        raise NotFound(f"there is no stack {stack!r}")
    return stack


async def _unlock_backup_repository(call: Call, given: RestoreRepository) -> RepositoryAccess:
    """Unlock a user-supplied backup repository, and return its location with its encrypted key.

    This requires permission to change nodes, because nodes read the location with their own access to files, networks
    and cloud credentials.
    """
    call.identity.authorise_in_namespace(CHANGE_NODES, None)
    target, secret = parse_backup_target(call, given.target, "repository.target")
    try:
        with limit_retries_to_seconds():
            repository = await Repository.unlock(open_location(target, secret), given.passphrase)
    except WrongPassphrase as error:
        raise InvalidRequest(f"repository.passphrase: {error}") from error
    except NoRepository as error:
        raise InvalidRequest(f"repository.target: {error}") from error
    except StoreError as error:
        raise Conflict(f"repository.target: {error}") from error
    return RepositoryAccess(target=target, key_sealed=call.deps.seal(repository.key))


def make_restore_response(call: Call, row: Restore, plan: SwapPlan, action: Action = "restore") -> Response:
    changes = [describe_object_change(each) for each in plan.changes]
    return Response(RestoreStarted(**asdict(make_restore_detail(call.state, row)), action=action, changes=changes))


_PATH = "/stacks/{stack_name}/restores"
ROUTES = (
    Route(
        method="GET",
        path=_PATH,
        access=Access.SELF,
        handler=list_stack_restores,
        listing=ListEndpointSpec("restores", RestoreDetail),
    ),
    Route(method="GET", path=_PATH + "/{number}", access=Access.SELF, handler=get_stack_restore, answer=RestoreDetail),
    Route(
        method="POST",
        path=_PATH,
        access=Access.SELF,
        handler=restore_stack,
        body=StackRestoreBody,
        answer=RestoreStarted,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path=_PATH + "/undo",
        access=Access.SELF,
        handler=undo_stack_restore,
        body=StackUndoBody,
        answer=RestoreStarted,
        batchable=False,
        replicated=False,
    ),
)
