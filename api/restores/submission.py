"""Starts a stack restore: reads the recovery point, runs admission checks, and records the restore.

All functions may raise ApiError.
"""

import math
from collections.abc import Collection, Iterator, Sequence
from functools import partial

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from api.admission.data_placement import require_allowed_node
from api.deploy_engine.check.writable_layer_data import require_site_files_kept
from api.dispatch.backup_repository import use_repository
from api.dispatch.batch import run_atomically
from api.dispatch.call import Call
from api.http.errors import (
    Conflict,
    NotFound,
    OtherOwnersPoint,
    PermissionDenied,
    require_feature_level,
)
from api.resources.name_resolution import get_read_permission
from api.restores.contents import collect_namespace_contents
from api.restores.default_point_checks import explain_unsafe_default_point
from api.restores.shared_folders import leave_shared_folders
from api.restores.stack_replacement import SwapPlan, dry_run_swap
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.commands import AnyCommand, BeginRestore
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import RESTORES
from consensus.model.moment import Moment
from consensus.model.ownership import Person
from consensus.model.recovery_point import NoSuchPoint, RecoveryPoint, RepositoryAccess, parse_selector_cutoff
from consensus.model.restore import Restore, RestoreKind, RestoreSource, VolumeRestore
from consensus.model.secret import SecretUnavailable
from consensus.model.stack_backup_contents import StackContents, decode_contents, encrypt_confidential_fields
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeployAuthor
from consensus.queries.backups.backup_images import describe_missing_contents, list_external_images
from consensus.queries.backups.restores import (
    find_newest_restore,
    find_volume,
    has_data,
    make_volume_restores_from_point,
)
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.namespace_ownership import is_other_owners_point
from consensus.queries.stacks.restore_progress import SYSTEM
from consensus.queries.stacks.stack_history import describe_deploys_lost_by_restore
from consensus.queries.volumes.architecture_warnings import find_architecture, warn_of_cross_architecture_restore
from consensus.store.state import State
from runtime.backups.clusters.cluster_choice import read_cluster_choice
lazy from api.restores.advance_warnings import warn_about_lost_nodes, warn_about_newer_data, warn_if_stack_cannot_start

_VOLUME_CHECK_TIMEOUT_S = 10.0
_REPLACE_DATA = RequiredPermission(Access.OPERATE, "volumes:update")
_READ_BACKUPS = RequiredPermission(Access.VIEW, "backups:read")


class LoadedRecoveryPoint(Struct, frozen=True):
    """A loaded recovery point, in the form that `make_restore` takes as arguments.

    Attributes:
        warnings: warnings about data that the point lacks.
        doubt: why this recovery point may be the wrong default, if the user did not choose one; otherwise "".
    """

    point: RecoveryPoint
    contents: StackContents
    source: RestoreSource
    volumes: tuple[VolumeRestore, ...]
    warnings: tuple[str, ...]
    doubt: str


def authorise_restore(call: Call, stack: str) -> None:
    """Check that the user may restore `stack`, and that the cluster's feature level supports restores.

    A restore replaces the stack's data, and gives its containers secrets that may have been deleted since.
    """
    for need in (VIEW_ENV, _REPLACE_DATA, get_read_permission("secrets")):
        call.identity.authorise_in_namespace(need, stack)
    require_feature_level(call.state.feature_level, RESTORES)


async def load_recovery_point(
    call: Call,
    stack: str,
    wanted: str | None,
    access: RepositoryAccess | None = None,
    *,
    salvages: bool = False,
    host_paths: Collection[str] = (),
    volumes: Collection[str] = (),
    before: Moment | None = None,
) -> LoadedRecoveryPoint:
    """Load the recovery point that `wanted` selects, from the backup policy's repository or that of `access`.

    When selecting by time, points that contain all `host_paths` and `volumes` are preferred. `before` replaces
    `wanted`, and selects the last point before that event, whatever the clocks said.
    """
    authorise_restore(call, stack)
    call.identity.authorise_in_namespace(_READ_BACKUPS, stack)
    try:
        with use_repository(call, access) as repository:
            listing, limit_s = await repository.list_points(stack), parse_selector_cutoff(wanted)
            is_by_time = limit_s is not None
            choice = await read_cluster_choice(
                repository, listing.points, call.state.cluster if access is None else None
            )
            points = choice.filter_points(listing.points) if is_by_time else listing.points
            visible = [each for each in listing.points if call.may_read(stack, each.provenance)]
            if limit_s is not None and visible:
                visible = visible if access is not None else _drop_other_owners_points(call.state, visible, limit_s)
                points = choice.filter_points(visible)
            if before is not None and points:
                points = [each for each in points if before.is_after(each.get_moment(repository.incarnation))]
                wanted = format_utc(max([before.at_s, *(each.at_s for each in points)]))
                if not points:
                    raise NoSuchPoint(f"there is no recovery point from before {format_utc(math.floor(before.at_s))}")
            if host_paths and is_by_time:
                points = [p for p in points if {v.host_path for v in p.volumes}.issuperset(host_paths)] or points
            if volumes and is_by_time:
                points = [p for p in points if {v.name for v in p.volumes}.issuperset(volumes)] or points
            point = replace(listing, points=points).select_undamaged_point(wanted)
            if not call.may_read(stack, point.provenance):
                raise PermissionDenied(
                    f"namespace {stack!r} had another owner at that time, so only an admin can restore it"
                )
            skipped = list[str]()
            if (limit_s := parse_selector_cutoff(wanted)) is not None:
                skipped = await repository.warn_of_absent(stack, point.incarnation, point.id, limit_s)
            if not salvages:
                await repository.check_manifest(point)
            # Checking a large stack's index takes longer than a client waits. The download then detects any missing
            # data.
            with trio.move_on_after(_VOLUME_CHECK_TIMEOUT_S):
                if not salvages:
                    await repository.check_volume_blobs_exist(point)
            contents = await trio.to_thread.run_sync(
                decode_contents, await repository.read_contents(point, salvages=salvages)
            )
    except NoSuchPoint as error:
        raise NotFound(f"stack {stack!r}: {error}") from error
    except msgspec.DecodeError as error:
        raise Conflict(f"the recovery point is invalid, or from a newer version of Hivemind: {error}") from error
    _validate_contents_namespace(contents, stack)
    local = {name for name, volume in contents.volumes.items() if volume.type == "local"}
    restores = make_volume_restores_from_point(point)
    if len(local.intersection(each.name for each in restores)) < len(restores):
        raise Conflict("the recovery point is invalid: its data does not match its volumes")
    source = RestoreSource(
        stack=stack, point=point.id, incarnation=point.incarnation, at_s=point.at_s, access=access, salvages=salvages
    )
    warnings = [
        *_warn_about_missing_data(point, contents),
        *warn_of_cross_architecture_restore(point, partial(_list_target_node_architectures, call.state, stack)),
    ]
    if is_by_time and (alternatives := choice.describe_diverging_clusters(point, visible)):
        warnings.append(alternatives)
    return LoadedRecoveryPoint(
        point,
        contents,
        source,
        restores,
        (*warnings, *skipped),
        explain_unsafe_default_point(point, contents, visible),
    )


def _drop_other_owners_points(
    state: State, newest_first: Sequence[RecoveryPoint], limit_s: float
) -> list[RecoveryPoint]:
    """Return the points that a time may select. Raises OtherOwnersPoint if only dropped ones reach `limit_s`.

    The points of unrelated clusters stay, because this cluster does not know their ownerships.
    """
    related = () if state.cluster is None else (state.cluster.id, *state.cluster.earlier_ids)
    kept = [each for each in newest_first if each.incarnation not in related or not is_other_owners_point(state, each)]
    point = next((each for each in newest_first if math.floor(each.at_s) <= limit_s), None)
    if point is not None and all(math.floor(each.at_s) > limit_s for each in kept):
        raise OtherOwnersPoint(
            f"point: only recovery points of an earlier owner of namespace {point.name!r} match."
            f" `--point {point.id}` selects the newest, and so gives its data to the current tenant"
        )
    return kept


async def collect_live_contents(call: Call, stack: str, objects: ReplacedObjects | None = None) -> StackContents:
    """Return the contents that a recovery point made now would hold. `objects` override the live objects."""
    authorise_restore(call, stack)
    try:
        return await trio.to_thread.run_sync(collect_namespace_contents, call.deps, call.state, stack, objects)
    except SecretUnavailable as error:
        raise Conflict(str(error)) from error


def _list_target_node_architectures(state: State, stack: str, name: str) -> set[str]:
    """Return the CPU architectures of the nodes that may receive a volume's data."""
    volume = find_volume(state, stack, name)
    if volume is not None and has_data(state, volume):
        return {find_architecture(state, volume.node_id)}
    return {find_architecture(state, node.id) for node in state.nodes.values() if node.schedulable}


def _warn_about_missing_data(point: RecoveryPoint, contents: StackContents) -> Iterator[str]:
    yield from describe_missing_contents(point, list_external_images(contents))
    yield from dict.fromkeys(f"the recovery point: {each.warning}" for each in point.volumes if each.warning)


def _validate_contents_namespace(contents: StackContents, stack: str) -> None:
    """Raise Conflict unless all objects in `contents` belong to `stack`, and its backup settings are valid.

    A repository is untrusted input, and must not choose which objects an admin's restore changes.
    """
    for rows in (contents.apps, contents.jobs, contents.policies, contents.volumes, contents.services):
        for name, row in rows.items():
            if (row.name, row.namespace) != (name, stack):
                raise Conflict(f"the recovery point is invalid: {name!r} is not an object of namespace {stack!r}")
    for field, problem in contents.backup_settings.list_problems(contents.backup_settings.excluded_volume_names):
        raise Conflict(f"the recovery point is invalid: backup setting {field}: {problem}")
    if contents.namespace != stack:
        raise Conflict(f"the recovery point is invalid: it has the contents of namespace {contents.namespace!r}")


def enable_wal_replay_for_lost_data(state: State, found: LoadedRecoveryPoint) -> tuple[VolumeRestore, ...]:
    """Return the volume restores, set to replay the WAL archive for databases whose data is lost.

    For data that still exists, replaying the archived commits would repeat the damage that the restore is meant to
    undo.
    """
    databases = (each.volume for each in found.contents.databases.values())
    lost = {name for name in databases if not has_data(state, find_volume(state, found.source.stack, name))}
    return tuple(replace(each, replays_wal=each.name in lost and each.source == "archive") for each in found.volumes)


def make_restore_author(call: Call) -> DeployAuthor | None:
    person = Person(user_id=call.identity.user_id, key_id=call.identity.key_id or "")
    author = DeployAuthor(person=person, username=call.identity.username, rights=call.author.permission_level)
    return None if person == SYSTEM.person else author


def make_restore(
    call: Call,
    *,
    kind: RestoreKind,
    source: RestoreSource,
    contents: StackContents,
    volumes: Sequence[VolumeRestore],
    warnings: Sequence[str] = (),
) -> Restore:
    _validate_contents_namespace(contents, contents.namespace)
    return Restore(
        stack=contents.namespace,
        kind=kind,
        author=make_restore_author(call),
        source=source,
        volumes=tuple(volumes),
        contents=encrypt_confidential_fields(contents, call.deps.seal),
        warnings=tuple(warnings),
    )


async def admit_and_commit_restore(
    call: Call, row: Restore, records: Sequence[AnyCommand] = (), *, dry_run: bool = False, stored: Collection[str] = ()
) -> tuple[Restore, SwapPlan]:
    """Run admission for the whole restore, then commit `records` and the restore's row.

    Returns the row, and the changes that its swap (the final replacement of objects and data) would make. `stored`
    lists the images that the recovery point contains.
    """
    authorise_restore(call, row.stack)
    row = leave_shared_folders(call.state, row)
    for each in row.volumes:
        origin = call.state.volumes.get(each.origin) if each.source == "snapshot" else None
        if node_id := each.node_id or (origin and origin.node_id):
            require_allowed_node(call.state, row.stack, node_id)
    newest = find_newest_restore(call.state, row.stack)
    row = replace(row, number=1 if newest is None else newest.number + 1, created_at_s=call.now_s)
    plan = await dry_run_swap(call, row, [*records, BeginRestore(row)])
    warnings = [*_warn_about_reverted_deploys(call.state, row), *plan.warnings]
    if not row.is_recovery:
        await require_site_files_kept(call, row.stack, is_urgent=True)
        warnings += (
            *warn_about_lost_nodes(call.state, row),
            *warn_about_newer_data(call.state, row, is_preview=dry_run),
        )
    row = replace(row, warnings=(*row.warnings, *warnings))
    # These blockers may be resolved before the restore ends, so they are not stored.
    obstacles = await warn_if_stack_cannot_start(call, row, asks_registries=dry_run, stored=stored)
    if not dry_run:
        await run_atomically(call, [], titles=["restore"] * (len(records) + 1), last=[*records, BeginRestore(row)])
    return replace(row, warnings=(*row.warnings, *obstacles)), plan


def _warn_about_reverted_deploys(state: State, row: Restore) -> Iterator[str]:
    reverted = "" if row.contents is None else describe_deploys_lost_by_restore(state, row.stack, row.source.at_s)
    if reverted:
        yield f"this undoes {reverted}"
    if find_stack_pipeline(state, row.stack) is None:
        return
    if row.kind == "rollback":
        yield "the stack follows a git repository: revert the change there, or the next push deploys it again"
    elif reverted:
        yield f"the next push or `hivemind pipeline trigger {row.stack} -n {row.stack}` deploys the newest commit again"
