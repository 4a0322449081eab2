"""Prepares a rollback that restores both code and data, to undo a deploy together with its migration.

All functions may raise ApiError.
"""

import math
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from api.dispatch.call import Call
from api.http.errors import Conflict, NotFound
from api.restores.host_paths import keep_excluded
from api.restores.settings import replace_saved_settings
from api.restores.submission import collect_live_contents, load_recovery_point, make_restore
from api.specs.stored_input_guard import cap_permissions_at_data_authors
from api.stacks.rollbacks import mark_newer_objects_deleted
from api.stacks.settings.rollback import plan_settings_rollback
from consensus.model.moment import Moment
from consensus.model.restore import Restore, RestoreSource, VolumeRestore, make_restore_id
from consensus.model.stack_backup_contents import StackContents
from consensus.model.stack_deploy import StackDeploy, make_deploy_id
from consensus.queries.backups.deploy_recovery_points import (
    LocalRecoveryPoint,
    find_local_recovery_point,
    list_deploys_undone_by_rollback,
)
from consensus.queries.backups.stack_backups import get_stack_backup_state, list_data_not_backed_up
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.store.state import State


async def prepare_data_rollback(call: Call, stack: str, to: int | None, *, is_partial: bool) -> Restore:
    """Prepare the restore that rolls a stack's code and data back to deploy `to`, or undoes the last deploy.

    It uses the snapshots taken before the undone deploy if possible, and otherwise the newest backup from before it.
    """
    state = call.state
    if to is not None and make_deploy_id(stack, to) not in state.stack_deploys:
        raise NotFound(f"to: stack {stack!r} has no deploy {to}; `hivemind stack history {stack}` lists them")
    if not (undone := list_deploys_undone_by_rollback(state, stack, to)):
        raise Conflict(f"stack {stack!r} has no deploy to roll back{'' if to is None else f' after deploy {to}'}")
    if to is None and (restore := _find_restore_undoing_deploys(state, undone)):
        raise Conflict(
            f"stack {stack!r} has no deploy to roll back, because restore {restore} has already replaced deploy"
            f" {undone[-1].number}; `hivemind backup undo {stack}` reverses that, and --to selects a deploy"
        )
    local = find_local_recovery_point(state, undone)
    if local is not None and local.snapshots and (local.is_complete or is_partial):
        return await _prepare_snapshot_rollback(call, stack, local)
    gaps = (
        "; ".join(f"volume {name}: {reason}" for name, reason in local.missing.items()) if local else "none was taken"
    )
    lack = f"there is no snapshot of all data from before deploy {undone[0].number} ({gaps})"
    remedy = "Deploys take snapshots of the volumes in the storage pool: see `hivemind help clones-and-rollbacks`"
    if local is not None and local.snapshots:
        remedy = f"--partial (`partial` in the API) restores only {', '.join(local.snapshots)}"
    if state.backup_policy is None or is_partial:
        raise Conflict(f"{lack}{'' if is_partial else ', and backups are not set up'}. {remedy}")
    try:
        row = await prepare_rollback_from_backup(call, stack, None, before=undone[0].creation)
    except NotFound as error:
        raise Conflict(f"{lack}, and {error.message}. {remedy}") from error
    alternative = f". {remedy}, from their snapshots" if local is not None and local.snapshots else ""
    return replace(row, warnings=(f"using a backup, because {lack}{alternative}", *row.warnings))


def _find_restore_undoing_deploys(state: State, undone: Sequence[StackDeploy]) -> int:
    """Return the number of a restore that has already undone the `undone` deploys, or 0 if there is none.

    After such a restore, the data from just before these deploys would be newer than the current data.
    """
    current = find_current_deploy(state, undone[0].stack)
    if current is None or current.number >= undone[0].number:
        return 0
    row = state.restores.get(make_restore_id(undone[0].stack, current.restore))
    return row.number if row is not None and not undone[-1].creation.is_after(row.swap) else 0


async def prepare_rollback_from_backup(
    call: Call, stack: str, point: str | None, *, before: Moment | None = None
) -> Restore:
    found = await load_recovery_point(call, stack, point, before=before)
    return make_restore(
        call,
        kind="rollback",
        source=found.source,
        contents=found.contents,
        volumes=keep_excluded(call.state, found.point, found.volumes),
        warnings=(
            *found.warnings,
            *(f"{each.title} keeps its current data" for each in found.point.volumes if each.host_path),
        ),
    )


async def _prepare_snapshot_rollback(call: Call, stack: str, local: LocalRecoveryPoint) -> Restore:
    objects = mark_newer_objects_deleted(call.state, stack, local.objects)
    cap_permissions_at_data_authors(call, stack, objects)
    restored = await plan_settings_rollback(call, stack, objects)
    contents = await collect_live_contents(call, stack, restored.objects)
    if restored.settings is not None:
        contents = replace_saved_settings(contents, restored.settings, call.author.permission_level)
    # Other apps and jobs of the namespace keep running.
    apps = {name: spec for name, spec in contents.apps.items() if name in objects.apps}
    jobs = {name: spec for name, spec in contents.jobs.items() if name in objects.jobs}
    # A deploy records its jobs without their pauses.
    scheduled = (name for name, spec in jobs.items() if spec.schedule and not spec.suspended)
    paused = tuple(name for name in scheduled if name in (contents.pauses or ()))
    jobs |= {name: replace(jobs[name], suspended=True) for name in paused}
    contents = replace(contents, apps=apps, jobs=jobs, paused=paused, deploy=local.deploy, interrupted=())
    return make_restore(
        call,
        kind="rollback",
        source=RestoreSource(stack=stack, at_s=local.at_s),
        contents=contents,
        volumes=[VolumeRestore(name=name, source="snapshot", origin=key) for name, key in local.snapshots.items()],
        warnings=[*restored.warnings, *_warn_about_partial_rollback(call.state, contents, local)],
    )


def _warn_about_partial_rollback(state: State, contents: StackContents, local: LocalRecoveryPoint) -> Iterator[str]:
    yield from (f"volume {name} keeps its current data: {reason}" for name, reason in local.missing.items())
    for name, _ in list_data_not_backed_up(state, contents.namespace):
        if name not in local.missing:
            yield f"{name} keeps its current data: it is not a local volume"
    for path in sorted(get_stack_backup_state(state, contents.namespace).settings.included_host_paths):
        yield f"host path {path} keeps its current data"
    if local.spread_s:
        yield f"the snapshots were taken up to {math.ceil(local.spread_s)} s apart, so their last writes may not match"
