"""Chooses the next steps for a stack's status, and explains why its site is not running."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from api.interfaces.next_step import NextStep
from api.views.failure_steps import (
    RESTORE_MIGRATION_FILE,
    choose_steps_after_failure,
    make_correction_step,
    make_deploy_step,
)
from api.views.lost_data_steps import choose_lost_data_steps, make_folder_update_step
from api.views.reconnect_step import make_reconnect_step
from api.views.stack_drift import StackUnapplied
from api.views.stack_failure_cause import compute_site_status, find_current_failure
from api.views.stack_summary import SummaryInputs, find_entry_in_progress, format_name_list
from api.views.stranded_steps import find_inactive_home, list_activation_steps, list_path_move_steps
from consensus.encoding.timestamp import format_utc
from consensus.model.added_database import find_added_database_volume
from consensus.model.app import App
from consensus.model.failure_advice import is_killed_from_outside
from consensus.model.namespace import strip_namespace
from consensus.model.restore import Restore, RestoreSource
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.model.stack_rendering import Unapplied
from consensus.queries.apps.dependencies import find_replica_awaiting_start
from consensus.queries.backups.restores import explain_stop_by_restore, find_newest_restore
from consensus.queries.deploys.git_stacks import find_disconnected_source
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_desired_replicas
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.network.unserved_domains import awaits_first_files, list_domain_commands
from consensus.queries.root_causes import find_root_cause
from consensus.queries.stacks.migrated_data import find_migration_behind_schema, list_migrations_behind_data
from consensus.queries.stacks.stack_history import HistoryEntry, list_history_entries
from consensus.queries.volumes.data_holds import list_apps_under_data_hold
from consensus.store import secondary_indexes
from consensus.store.state import State

_FAILING = ("failed", "degraded")
_WAITING = ("deploying", "suspended")


def choose_stack_steps(
    state: State, stack: SummaryInputs, *, shows_logs: bool, shows_variables: bool
) -> list[NextStep]:
    """Return the steps that lead to a healthy stack, in order. There are none while an operation is in progress."""
    name, entries = stack.name, list_history_entries(state, stack.name)
    if find_entry_in_progress(entries) is not None:
        return []
    if state.is_namespace_suspended(name):
        text = "Ask an administrator to resume the suspended tenant."
        return [NextStep(action="view_alerts", text=text, person="investigate")]
    last = find_newest_restore(state, name)
    # No deploy or start can help a service whose data is lost.
    if (last is None or last.has_only_data or not last.lacks_data) and (
        lost := choose_lost_data_steps(state, name)
    ) is not None:
        return lost
    if explain_stop_by_restore(state, name):
        if last is not None and last.fallback is not None:
            return [_restore_fallback(last.fallback)]
        return [_restore_again(name, "The stack stays stopped, because its data is incomplete")]
    repairs = list(_list_repairs(state, stack, shows_logs=shows_logs, shows_variables=shows_variables))
    # Each repair ends with a deploy, which also brings everything else that is missing.
    deploys = repairs or list(_list_reasons_to_deploy(state, stack, entries))[:1]
    # Before the first deploy of the files, a setting has not lost its service, but waits for it.
    orphans = () if awaits_first_files(state, name) else stack.unapplied
    settings = (step for each in orphans for step in _list_setting_repairs(state, name, each))
    if (source := find_disconnected_source(state, name)) is not None:
        # Reconnecting deploys the newest commit, and the other ways to deploy need the project's directory.
        deploys = [make_reconnect_step(name, source), *repairs]
    steps = [*_list_prerequisites(state, stack), *deploys, *settings]
    if entries and isinstance(restore := entries[-1].row, Restore) and restore.status == "failed":
        # After the swap, the data is in place. Restoring it again would only discard the writes since then.
        steps += (
            []
            if restore.is_swapped or restore.is_recovery
            else [_restore_again(name, f"Restore {entries[-1].number} has failed", restore)]
        )
    return steps


def explain_outage(state: State, stack: SummaryInputs) -> str:
    """Return a sentence on why the stack's site is not running, or "" if it runs."""
    if awaits_first_files(state, stack.name):
        return "No site is running, because the stack's files are not deployed."
    stopped = _list_stopped_services(state, stack)
    facts = [
        *(["all services are stopped"] if stack.status == "scaled_down" else (f"{it} is stopped" for it in stopped)),
        *(f"{each.name} is failing" for each in stack.services if each.status in _FAILING),
        *(
            f"{each.name} has not started"
            for each in stack.services
            if each.status in _WAITING and not each.running_replicas
        ),
        *(f"{name} was deleted" for name in _list_deleted_services(state, stack.name)),
        *(f"nothing serves {each.name}" for each in stack.unapplied if each.kind == "domain"),
    ]
    if compute_site_status(state, stack.name) == "down":
        return f"The site is down: {format_name_list(facts) or 'no replica serves it'}."
    return f"The stack is not fully running: {format_name_list(facts)}." if facts else ""


def _list_apps(state: State, stack: str) -> list[App]:
    return [state.apps[key] for key in state.find(secondary_indexes.APPS_BY_STACK, stack)]


def _list_stopped_services(state: State, stack: SummaryInputs) -> list[str]:
    """Return the stopped services that the site needs. A stopped worker is a choice, and not an outage."""
    apps = _list_apps(state, stack.name)
    stopped = [app for app in apps if (record := state.stopped_apps.get(app.name)) and not record.by_spec]
    awaited = {each.app for app in apps if app not in stopped for each in app.spec.depends_on}
    is_all_stopped = stack.status == "scaled_down" or _runs_only_added_databases(state, stack)
    return [
        strip_namespace(app.name)
        for app in stopped
        if is_all_stopped
        or app.name in awaited
        or app.spec.routes
        or any(app.spec.published_container_ports.values())
        or find_added_database_volume(app.spec) is not None
    ]


def _runs_only_added_databases(state: State, stack: SummaryInputs) -> bool:
    """Return whether all other services are idle, as after adding a database to a stopped stack."""
    apps = _list_apps(state, stack.name)
    added = {strip_namespace(app.name) for app in apps if find_added_database_volume(app.spec) is not None}
    jobs = (state.jobs[key].spec for key in state.find(secondary_indexes.JOBS_BY_STACK, stack.name))
    is_idle = all(each.status in ("scaled_down", "completed") for each in stack.services if each.name not in added)
    return bool(added) and is_idle and not any(each.schedule and not each.suspended for each in jobs)


def _list_deleted_services(state: State, stack: str) -> list[str]:
    rendering = find_rendering(state, stack)
    names = () if rendering is None else sorted(rendering.apps)
    return [name for name in names if find_row_by_name(state, "apps", stack, name) is None]


def _list_prerequisites(state: State, stack: SummaryInputs) -> Iterator[NextStep]:
    """Yield the steps without which no deploy can make the stack healthy."""
    name = stack.name
    for key in (key for key in list_apps_under_data_hold(state) if state.apps[key].spec.namespace == name):
        text = f"Save the data that {strip_namespace(key)} writes outside its volume, as its alert describes."
        yield NextStep(action="view_alerts", text=text, person="investigate", service=strip_namespace(key))
    tasks = [
        task for app in _list_apps(state, name) for task in list_desired_replicas(state, app) if task.is_unschedulable
    ]
    yield from list_activation_steps(state, tasks)
    yield from list_path_move_steps(state, tasks)
    unplaced = list(dict.fromkeys(strip_namespace(task.app) for task in tasks if not find_inactive_home(state, task)))
    if unplaced:
        text = f"Make a node available for {format_name_list(unplaced)}, or lower the requirements."
        yield NextStep(action="view_nodes", text=text, person="provide_node", service=unplaced[0])
    stopped = _list_stopped_services(state, stack)
    if stopped and stack.is_only_paused:
        # `stack start` would also resume the other paused services.
        yield NextStep(
            action="start", text=f"Resume {format_name_list(stopped)}.", command=("start", *stopped, "-n", name)
        )
    elif stopped:
        yield NextStep(action="start", text="Start the stopped services.", command=("stack", "start", name))
    if not stopped and (behind := list_migrations_behind_data(state, name)):
        text = f"The restored data lacks the current version of migration {behind[0]}. Restart the stack to run it."
        yield NextStep(action="start", text=text, command=("stack", "restart", name), service=behind[0])
    if stack.source is not None and stack.source.poll_error:
        text = "Check the repository's URL, branch and credentials."
        yield NextStep(action="edit_source", text=text, person="investigate")


def _list_repairs(state: State, stack: SummaryInputs, *, shows_logs: bool, shows_variables: bool) -> Iterator[NextStep]:
    """Yield the steps for the stack's failed deploy, or else for the service that is failing."""
    name, failing = stack.name, [each.name for each in stack.services if each.status in _FAILING]
    entry, behind = find_current_failure(state, name), find_migration_behind_schema(state, name)
    if behind is not None and not failing and (entry is None or entry.row is behind[0]):
        yield make_correction_step(state, name, RESTORE_MIGRATION_FILE, "correct_code", "view_logs", behind[1])
    elif entry is not None and (cause := find_root_cause(state, entry)) is not None:
        cause = cause if shows_logs else replace(cause, last_lines=())
        yield from choose_steps_after_failure(
            state, name, entry, cause, is_down=bool(failing), shows_variables=shows_variables
        )
    elif killed := [each for each in failing if _is_killed_for_good(state, name, each)]:
        text = f"Start {format_name_list(killed)} again, which the restart policy does not do."
        yield NextStep(action="start", text=text, command=("start", *killed, "-n", name), service=killed[0])
    elif failing:
        text = f"Find out in its logs why {failing[0]} fails, and correct the code or the setting"
        yield make_correction_step(state, name, text, "investigate", "view_logs", failing[0])
    elif stack.message:
        text = "Find out in the logs why requests fail or are slow, and correct the code or the setting"
        yield make_correction_step(state, name, text, "investigate", "view_logs")


def _is_killed_for_good(state: State, stack: str, service: str) -> bool:
    """Return whether a service stays down after it was killed or removed, which its logs do not explain."""
    app = find_row_by_name(state, "apps", stack, service)
    task = None if app is None else find_replica_awaiting_start(state, app)
    return task is not None and is_killed_from_outside(task.message, task.status.exit_code)


def _list_reasons_to_deploy(state: State, stack: SummaryInputs, entries: Sequence[HistoryEntry]) -> Iterator[NextStep]:
    """Yield a step for each difference that a deploy of the files removes, the most important first."""
    name, source, kinds = stack.name, stack.source, {each.kind for each in stack.unapplied}
    if awaits_first_files(state, name):
        yield make_deploy_step(state, name, "Deploy the stack's files")
    if source is not None and source.rolled_back and "commit" in kinds:
        # Deploying the newest commit as it is would bring back the fault that was rolled back.
        text = "The stack runs an earlier commit. To leave it, correct the code"
        yield make_correction_step(state, name, text, "correct_code", "deploy")
    if "commit" in kinds:
        yield make_deploy_step(state, name, "Deploy the newest commit")
    if (rejected := _find_version_rejected_before_settings_change(entries)) is not None:
        text = f"Deploy {rejected.number} was rolled back, and the settings have changed since. Deploy its files again"
        yield make_deploy_step(state, name, text)
    if deleted := _list_deleted_services(state, name):
        yield make_deploy_step(state, name, f"To bring back {format_name_list(deleted)}, deploy")
    if (last := find_newest_restore(state, name)) is not None and last.is_swapped:
        yield from filter(None, [make_folder_update_step(state, last)])
    if kinds & {"variable", "update", "setting"} or stack.failed_updates:
        yield make_deploy_step(state, name, "To apply the pending changes, deploy")
    if source is not None and source.has_manual_changes:
        text = "Add the manual changes that you want to keep to the repository"
        yield make_correction_step(state, name, text, "correct_code", "deploy")


def _find_version_rejected_before_settings_change(entries: Sequence[HistoryEntry]) -> StackDeploy | None:
    """Return the newest deploy of files if it was rolled back, and only changes of settings have followed it."""
    following = None
    for row in (each.row for each in reversed(entries)):
        # A pruned deploy may have been one of files. A revert changes nothing, and is therefore pruned first.
        if not isinstance(row, StackDeploy) or following not in (None, row.number + 1):
            break
        following = row.number
        if not row.source.settings:
            is_rejected = row.status is StackDeployStatus.ROLLED_BACK and row.source.kind != "rollback"
            return row if is_rejected and row.failures and row is not entries[-1].row else None
    return None


def _list_setting_repairs(state: State, stack: str, setting: StackUnapplied) -> Iterator[NextStep]:
    """Yield the steps for a saved setting that has lost its service."""
    name, service = setting.name, setting.service
    if setting.kind == "domain":
        commands = list_domain_commands(state, stack, Unapplied(kind="domain", service=service, name=name))
        for command in commands:
            removal = f"{'Or remove' if len(commands) > 1 else 'Remove'} the saved domain {name}."
            text = f"Serve {name} from {command[3]}." if command[1] == "add" else removal
            yield NextStep(
                action="edit_domains",
                text=text,
                command=command,
                service=command[3],
                is_alternative=command is not commands[0],
            )
    elif setting.kind in ("service", "volume"):
        if setting.kind == "service":
            text, template = f"Choose the service that {service} extends.", (service, "--extends", "SERVICE")
        else:
            text, template = f"Choose the service that mounts volume {name}.", ("SERVICE", "-v", f"{name}:PATH")
        yield NextStep(
            action="edit_service", text=text, person="supply_value", template=("set", *template, "-n", stack)
        )
        removal_command = ("unset", service, "-n", stack, "--all")
        yield NextStep(
            action="edit_service",
            text=f"Or remove the settings of {service}.",
            command=removal_command,
            is_alternative=True,
        )


def _restore_fallback(source: RestoreSource) -> NextStep:
    remedy = "Salvage what is left of it" if source.salvages else "Restore the newest intact one"
    return NextStep(
        action="restore",
        text=f"The stack's recovery point is damaged. {remedy}.",
        command=source.make_restore_command(),
        loses=f"all writes since {format_utc(source.at_s)}" + ", and the damaged files" * source.salvages,
    )


def _restore_again(stack: str, fact: str, failed: Restore | None = None) -> NextStep:
    options = ["--point", failed.source.point] if failed is not None and failed.source.point else []
    if failed is not None and failed.has_only_data:
        options += (word for each in failed.volumes for word in ("--volume", each.name))
    return NextStep(
        action="restore",
        text=f"{fact}. Remove the cause, then restore it again.",
        person="investigate",
        template=("backup", "restore", stack, *options),
        loses="all writes since the recovery point, whose time the command shows first",
    )
