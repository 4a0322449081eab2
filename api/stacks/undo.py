"""Undoes the last change to a stack's code or settings by rolling back to the preceding deploy."""

from collections.abc import Iterator

from msgspec.structs import asdict, replace

from api.deploy_engine.check.loss_warnings import warn_of_unmounted_volumes
from api.deploy_engine.model.route_guards import format_route
from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.settings.store import load_own_settings, load_settings_version
from api.dispatch.call import Call
from api.http.errors import Conflict
from api.stacks.compose_deploy import StackAnswer
from api.views.stack_history import describe_history_entry, describe_version_origin
from consensus.apply.manual_changes import list_changed_fields, map_manual_changes
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.app_spec import AppSpec
from consensus.model.restore import Restore
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import StoredSource
from consensus.model.stack_settings import StackSettings
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.git_stacks import find_stack_pipeline, list_runs_newest_first
from consensus.queries.deploys.rollback_targets import has_only_databases
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.stacks.stack_history import HistoryEntry, list_history_entries
from consensus.store.state import State
lazy from api.deploy_engine.render.settings import list_volume_mounts
lazy from api.deploy_engine.settings.rollback_merge import (
    list_changed_variables,
    list_secret_variable_names,
    merge_rollback_settings,
)
lazy from api.stacks.rollbacks import DeployRollback, run_rollback
lazy from api.stacks.source.rendered_specs import collect_deployed_objects

_SETTLED_STATUSES = (StackDeployStatus.SUCCEEDED, StackDeployStatus.ROLLING_BACK, StackDeployStatus.ROLLED_BACK)
"""Deploy statuses that leave the stack on one version. With any other status, it may run a mix of two."""


class StackUndoAnswer(StackAnswer, frozen=True, kw_only=True):
    """The result of rolling back a whole stack.

    Attributes:
        restores: the number of the deploy that the stack is rolled back to.
        undoes: a sentence that describes the change being undone.
        changes: the code, variables and fields that the rollback changes.
        keeps: the databases, volumes, domains, services and secrets that the rollback leaves unchanged.
        skips: newer deploys that were skipped, because they changed only things that a rollback keeps.
    """

    restores: int
    undoes: str
    changes: list[str]
    keeps: list[str]
    skips: list[int]


async def undo_last_stack_change(
    call: Call, stack: str, chosen: StackDeploy | None, timeout_s: float, *, dry_run: bool, keep_secrets: bool
) -> StackUndoAnswer:
    """Roll back to the `chosen` deploy, or by default to the deploy before the last change. Raises ApiError."""
    state = call.state
    undone, target = (
        _find_deploy_to_undo_and_previous(call, stack, keep_secrets=keep_secrets) if chosen is None else (None, chosen)
    )
    today = load_own_settings(call, stack)
    rollback = await run_rollback(
        call, target, timeout_s, restores_added=chosen is None, keep_secrets=keep_secrets, dry_run=dry_run
    )
    settings = rollback.settings.settings or today
    planned = rollback.plan.changes
    old = {each.name: each.before for each in planned if isinstance(each.before, WorkloadSpec)}
    new = {each.name: each.after for each in planned if isinstance(each.after, WorkloadSpec)}
    warnings = [*warn_of_unmounted_volumes(state, stack, old, new), *_warn_about_running_builds(state, stack)]
    if undone is None:
        undoes, skips = f"Returns to {_format_deploy_title(call, target)}.", []
    else:
        undoes = f"Undoes {_format_deploy_title(call, undone)}, and returns to deploy {target.number}."
        skips = [row.number for row in list_deploys(state, stack) if row.number > undone.number and row.source.settings]
    return StackUndoAnswer(
        name=stack,
        message="Nothing was changed" if dry_run else "Stack rollback started",
        restores=target.number,
        undoes=undoes,
        changes=list(_describe_rollback_changes(state, target, planned, today, settings)),
        keeps=list(_describe_kept_objects(state, rollback, settings)),
        skips=skips,
        **asdict(replace(rollback.result, warnings=[*rollback.result.warnings, *warnings])),
    )


def _warn_about_running_builds(state: State, stack: str) -> Iterator[str]:
    pipeline = find_stack_pipeline(state, stack)
    for run in () if pipeline is None else list_runs_newest_first(state, pipeline):
        if not run.status.ended and run.reason != "rollback":
            yield (
                f"run {run.number} has not ended, and can replace this rollback; `hivemind pipeline cancel {stack} -n"
                f" {stack}` stops it"
            )


def _find_deploy_to_undo_and_previous(call: Call, stack: str, *, keep_secrets: bool) -> tuple[StackDeploy, StackDeploy]:
    """Return the deploy to undo and the deploy that preceded it. Raises Conflict if there is no clear choice."""
    rows, current = list_deploys(call.state, stack), find_current_deploy(call.state, stack)
    if current is None:
        raise Conflict(f"stack {stack!r} has no successful deploy to return to")
    history = [each for each in list_history_entries(call.state, stack) if each.position is not None]
    restores = [each for each in history if isinstance(each.row, Restore) and each.row.is_swapped]
    undone: StackDeploy | None = None
    target = _find_successful_deploy(rows, current.number)
    if rows and rows[-1].status not in _SETTLED_STATUSES:
        undone = rows[-1]
    while target is not None and (
        undone is None
        or (
            undone.status in _SETTLED_STATUSES
            and _are_changes_kept_by_rollback(call, target, undone, keep_secrets=keep_secrets)
        )
    ):
        if restores and (restores[-1].position or ()) > (target.number, 0):
            undone = None
            break
        undone, target = (
            target,
            _find_successful_deploy(rows, target.number - 1 if target.replaces is None else target.replaces),
        )
    if restores and (undone is None or (restores[-1].position or ()) > (undone.number, 0)):
        raise Conflict(
            f"the last change of stack {stack!r} is the restore {restores[-1].number}. `hivemind backup undo {stack}`"
            f" reverts it with its data, and `hivemind stack history {stack} --all` lists the deploys for --to"
        )
    if undone is None or target is None or has_only_databases(target.objects):
        raise Conflict(
            f"stack {stack!r} has no earlier version of its code or settings from before its last change; `hivemind"
            f" stack history {stack} --all` lists the deploys for --to. Rollbacks keep databases, volumes and domains,"
            " which `database rm`, `unset` and `domain rm` remove"
            + ". With --keep-secrets, a change of only secrets does not count"
            * keep_secrets
        )
    if reason := _explain_nothing_to_undo(history[-1], undone) or _explain_undeployed_settings(call, rows[-1]):
        # Otherwise `deploy || rollback` would also revert the last good change.
        command = f"hivemind rollback {stack} --stack --to {target.number}{' --keep-secrets' * keep_secrets}"
        raise Conflict(f"{reason}; to undo {_format_deploy_title(call, undone)}, run `{command}`")
    return undone, target


def _find_successful_deploy(rows: list[StackDeploy], number: int) -> StackDeploy | None:
    """Return the newest successful deploy whose number is at most `number`."""
    good = (row for row in reversed(rows) if row.status is StackDeployStatus.SUCCEEDED or row.replaces is not None)
    return next((row for row in good if row.number <= number), None)


def _explain_nothing_to_undo(last: HistoryEntry, undone: StackDeploy) -> str:
    """Explain why the newest history entry left nothing to undo, or return "" if it can be undone."""
    if isinstance(last.row, StackDeploy):
        if last.row.status is StackDeployStatus.ROLLING_BACK:
            return f"deploy {last.number} is already being rolled back"
        if last.row.status is StackDeployStatus.ROLLED_BACK:
            return f"deploy {last.number} was already rolled back"
    elif not isinstance(last.row, Restore) and undone.status is StackDeployStatus.SUCCEEDED:
        return "the last build was not deployed, so it has changed nothing"
    return ""


def _explain_undeployed_settings(call: Call, newest: StackDeploy) -> str:
    """Return an explanation if the last change only saved build settings without a deploy, or "" otherwise."""
    deployed = load_settings_version(call, newest.stack, newest.objects.settings_version)
    names = (
        [] if deployed is None else load_own_settings(call, newest.stack).build.list_differing_fields(deployed.build)
    )
    reason = f"the last change is of the build settings ({', '.join(names)}), and was not deployed"
    return f"{reason}; `hivemind set` and `unset` revert it" if names else ""


def _are_changes_kept_by_rollback(call: Call, before: StackDeploy, row: StackDeploy, *, keep_secrets: bool) -> bool:
    """Return whether the deploy `row` changed only things that a rollback to `before` would keep."""
    old, new = before.objects.rendering, row.objects.rendering
    if old is not None and new is not None:
        # The source also records the versions of its secrets, and the changed secrets that wait for a build.
        ignored = {name: getattr(old.source, name) for name in ("secrets", "deferred") if keep_secrets}
        has_same_code = old.source == replace(new.source, **ignored)
    else:
        has_same_code = bool(row.source.settings) and before.source.commit == row.source.commit
    if not (has_same_code or row.changes_nothing):
        return False
    earlier, later = (load_settings_version(call, row.stack, each.objects.settings_version) for each in (before, row))
    if earlier is None or later is None:
        return False
    restored, _ = merge_rollback_settings(
        earlier, later, StoredSource() if old is None else old.source, restores_added=True, keep_secrets=keep_secrets
    )
    return all(getattr(restored, name) == getattr(later, name) for name in ("all_variables", "services", "build"))


def _format_deploy_title(call: Call, row: StackDeploy) -> str:
    entry = describe_history_entry(
        call.state, HistoryEntry((row.number, 0), row), call.now_s, call.deps.deploy_watch_s, shows_logs=False
    )
    return f"deploy {row.number} ({'rollback ' * (entry.kind == 'rollback')}{entry.title})"


def _describe_rollback_changes(
    state: State, target: StackDeploy, planned: list[PlannedChange], today: StackSettings, settings: StackSettings
) -> Iterator[str]:
    stack, current = target.stack, find_current_deploy(state, target.stack)
    if target.source.commit and (current is None or current.source.commit != target.source.commit):
        yield f"code: {describe_version_origin(state, stack, target.source)}"
    if variables := ", ".join(list_changed_variables(today, settings)):
        yield f"variables: {variables}"
    if names := ", ".join(settings.build.list_differing_fields(today.build)):
        yield f"build settings: {names}"
    manual = map_manual_changes(state, stack)
    for each in (each for each in planned if each.kind in ("app", "job") and each.verb != "none"):
        fields = _list_changed_spec_fields(state, each)
        by_hand = [name for name in fields if name in manual.get(each.name, ())]
        remark = f" (reverts the manual change of {', '.join(by_hand)})" * bool(by_hand)
        yield f"{each.verb} {each.name}{': ' * bool(fields)}{', '.join(fields)}{remark}"


def _list_changed_spec_fields(state: State, planned: PlannedChange) -> list[str]:
    before, after = planned.before, planned.after
    if not (isinstance(before, WorkloadSpec) and isinstance(after, WorkloadSpec)):
        return []
    fields = list_changed_fields(to_user_facing_spec(state, before, pins=True), after)
    return sorted({*fields, *["image"] * (before.pinned_image != after.pinned_image)})


def _describe_kept_objects(state: State, rollback: DeployRollback, settings: StackSettings) -> Iterator[str]:
    """Yield what the stack still has after the rollback. A setting is omitted if the rollback removes its service."""
    specs = collect_deployed_objects(state, rollback.row.stack).specs
    planned = [each for each in rollback.plan.changes if each.kind in ("app", "job")]
    deleted = {each.name for each in planned if each.verb == "delete"}
    specs = {name: spec for name, spec in specs.items() if name not in deleted} | rollback.plan.wanted.specs
    served = {route.key for spec in specs.values() if isinstance(spec, AppSpec) for route in spec.routes}
    yield from (f"database {name}, with its data and password" for name in settings.databases)
    yield from (f"service {name}" for name in sorted(rollback.settings.kept - settings.databases.keys() - deleted))
    for name, each in sorted(settings.services.items()):
        volumes = list_volume_mounts(each) if name in specs else ()
        yield from (f"volume {one.value['name']} at {one.path[1]} in {name}" for one in volumes)
        routes = (route for route in each.routes if route.key in served)
        yield from (f"domain {format_route(route)}{', with its guards' * route.is_guarded}" for route in routes)
    if rollback.keeps_secrets:
        names = ", ".join(list_secret_variable_names(settings))
        yield f"the current values of all secrets{f', including {names}' * bool(names)}"
