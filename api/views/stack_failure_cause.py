"""API views of a stack's failed deploy or build: its root cause, its effect on the site, and the next step."""

from typing import Literal

from msgspec import Struct

from api.interfaces.next_step import CHOOSE_A_STEP, FOLLOW_THE_STEPS
from api.views.app import make_app_item
from api.views.domain import count_serving_replicas
from consensus.model.alert import Alert, AlertKind
from consensus.model.app import App
from consensus.model.database_connection_errors import (
    URL_ENGINES,
    advise_adding_database,
    advise_disabling_tls,
    infer_missing_url_variables,
)
from consensus.model.database_connections import make_password_reference_name
from consensus.model.failure_advice import (
    CANNOT_RUN_IMAGE,
    HOST_ADVICE,
    PUSH_ADVICE,
    suggest_fix_after_rollback,
    suggest_remedy,
)
from consensus.model.namespace import strip_namespace
from consensus.model.stack_deploy import DeployFailure, StackDeploy, StackDeployStatus
from consensus.queries.deploys.git_stacks import find_last_finished_run
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.network.domain_health import list_persistent_problems
from consensus.queries.network.unserved_domains import suggest_deploy_command
from consensus.queries.root_causes import (
    UNSUCCESSFUL,
    RootCause,
    Stage,
    find_root_cause,
    find_unresolved_failure,
    list_alerts_caused_by_failure,
)
from consensus.queries.stacks.stack_history import HistoryEntry, list_history_entries
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import find_resource_namespace, list_keys

Site = Literal["serving", "degraded", "down", "none"]
StepKind = Literal[
    "add_database",
    "edit_variables",
    "edit_service",
    "edit_source",
    "registry_login",
    "view_nodes",
    "view_logs",
    "roll_back",
    "roll_back_with_data",
    "deploy",
]
_SITES: dict[Site | None, str] = {
    "serving": "The site is serving.",
    "degraded": "The site is partly down.",
    "down": "The site is down.",
}
_STEPS: dict[Stage, tuple[StepKind, str]] = {
    "clone": ("edit_source", "Check the repository's URL, branch and credentials."),
    "test": ("view_logs", "Fix the step that failed, and push again."),
    "build": ("view_logs", "Fix what the build has reported, and push again."),
    "config": ("view_logs", "Correct the stack's files or settings, and deploy again."),
    "conflict": ("deploy", "Let the other operation finish, and deploy again."),
    "pull": ("registry_login", "Correct the image's name, or log in to its registry."),
    "placement": ("view_nodes", "Lower the service's requirements, or add a node."),
    "migration": ("view_logs", "Correct the migration or its settings, and deploy again."),
    "start": ("edit_variables", "Correct the variable, config file or command, and deploy again."),
    "health_check": ("edit_service", "Check the service's port and health check, and deploy again."),
    "cancelled": ("deploy", "Deploy again when you are ready."),
    "deploy": ("deploy", "Fix the cause, and deploy again."),
}
_LATE_SITE_ALERT_S = 60.0
"""How long after a rollback the failed version's errors can still raise an alert about the site."""
_CONSEQUENCES = (
    AlertKind.APP_FAILING,
    AlertKind.ROLLOUT_FAILED,
    AlertKind.SITE_FAILING,
    AlertKind.JOB_FAILED,
    AlertKind.PIPELINE_FAILED,
)


class StackNextStep(Struct, frozen=True, kw_only=True):
    """The recommended next step after a failure.

    Attributes:
        kind: the action that a user interface can offer.
        text: the advice with CLI commands. `summary` is a sentence without them.
        engine: the database to add, for `add_database`.
    """

    kind: StepKind
    text: str
    summary: str
    engine: str | None = None


_ROLL_BACK_AGAIN = StackNextStep(
    kind="roll_back", text="roll back again when you are ready", summary="Roll back again when you are ready."
)


class StackFailureCause(Struct, frozen=True, kw_only=True):
    """The root cause of a failed deploy or build, which is its first failure.

    Attributes:
        entry: the ID of the failure's entry in the stack's history. `deploy` is the number of the failed deploy, or
            null for a build that has submitted no deploy.
        service: null if no service is at fault.
        message: one sentence. `details` has further facts, such as a failed rollback.
        logs: the last lines of the container or build; null without the permission `logs:read`.
        blocked: the services that only waited for `service`.
        also_failed: the services with a failure of their own.
        site: whether the domains and published ports are served now; `none` if the stack has none. It is null if a
            later deploy has followed, or if a service is down after the rollback.
        outcome: a human-readable description of the effect on the stack and its site.
        alerts: the IDs of the raised alerts that this failure has caused.
    """

    entry: str
    deploy: int | None
    run_id: str | None
    service: str | None
    stage: Stage
    message: str
    details: str
    container_id: str | None
    logs: str | None
    blocked: list[str]
    also_failed: list[str]
    site: Site | None
    outcome: str
    next_step: StackNextStep
    alerts: list[str]


class AlertCause(Struct, frozen=True, kw_only=True):
    """The failed deploy or build that caused an alert. `entry` is its ID in the stack's history."""

    stack: str
    entry: str
    message: str


def describe_stack_failure_cause(
    state: State, stack: str, *, shows_logs: bool, shows_variables: bool
) -> StackFailureCause | None:
    """Return the cause of the stack's unresolved failure; None if it has none."""
    entry = find_current_failure(state, stack)
    if entry is None:
        return None
    return _make_failure_cause(
        state, stack, entry, is_unresolved=True, shows_logs=shows_logs, shows_variables=shows_variables
    )


def describe_deploy_failure_cause(state: State, row: StackDeploy, *, shows_logs: bool) -> StackFailureCause | None:
    """Return the cause of a deploy's failure; None if it has not failed."""
    if row.status not in UNSUCCESSFUL:
        return None
    entry = find_current_failure(state, row.stack)
    if entry is not None and entry.row is row:
        return _make_failure_cause(state, row.stack, entry, is_unresolved=True, shows_logs=shows_logs)
    return _make_failure_cause(
        state, row.stack, HistoryEntry((row.number, 0), row), is_unresolved=False, shows_logs=shows_logs
    )


def find_failed_deploy_behind_alert(state: State, alert: Alert) -> AlertCause | None:
    """Return the failed deploy or build that caused an alert, or None if the alert has no such cause."""
    stack = find_resource_namespace(state, alert.resource) if alert.topic[0] in _CONSEQUENCES else None
    entry = None if stack is None else find_current_failure(state, stack)
    cause = None if entry is None else find_root_cause(state, entry)
    if (
        stack is None
        or entry is None
        or cause is None
        or alert.id not in list_alerts_caused_by_failure(state, entry, cause)
    ):
        return None
    subject = f"deploy {entry.number}" if isinstance(entry.row, StackDeploy) else "the build"
    return AlertCause(stack=stack, entry=entry.number or "", message=f"{subject} failed: {cause.message}")


def summarize_failed_run_alert(state: State, alert: Alert) -> str:
    """Return a sentence on the failed run of a git stack, also while a newer deploy runs; "" for other alerts."""
    pipeline = (
        state.pipelines.get(alert.resource.removeprefix("pipeline/"))
        if alert.topic[0] is AlertKind.PIPELINE_FAILED
        else None
    )
    if pipeline is None or (run := find_last_finished_run(state, pipeline)) is None:
        return ""
    entry = next((each for each in list_history_entries(state, pipeline.namespace) if each.run is run), None)
    if entry is None or (cause := find_root_cause(state, entry)) is None:
        return ""
    subject = "Deploy" if isinstance(entry.row, StackDeploy) else "Build"
    return f"{subject} {entry.number} failed: {cause.message.removesuffix('.')}."


def is_failure_superseded(state: State, stack: str, entry: HistoryEntry) -> bool:
    """Return whether a newer problem has superseded the failure of `entry`.

    That is the case if the deploy was rolled back, and a service is down now or requests have begun to fail since. A
    deploy that was rolled back does not explain such an outage.
    """
    row = entry.row
    if not isinstance(row, StackDeploy) or row.status is not StackDeployStatus.ROLLED_BACK:
        return False
    apps = _list_apps(state, stack)
    alerts = (state.alerts.get(AlertKind.SITE_FAILING.get_lifecycle_id(app.name)) for app in apps)
    settled_at_s = (row.finished_at_s or 0.0) + _LATE_SITE_ALERT_S
    has_new_errors = any(each is not None and each.created_at_s > settled_at_s for each in alerts)
    return has_new_errors or any(make_app_item(state, app).status == "failed" for app in apps)


def find_current_failure(state: State, stack: str) -> HistoryEntry | None:
    """Return the failed deploy or build that explains the stack's status, if any."""
    entry = find_unresolved_failure(state, stack)
    return None if entry is None or is_failure_superseded(state, stack, entry) else entry


def _make_failure_cause(
    state: State,
    stack: str,
    entry: HistoryEntry,
    *,
    is_unresolved: bool,
    shows_logs: bool,
    shows_variables: bool = True,
) -> StackFailureCause | None:
    if (cause := find_root_cause(state, entry)) is None:
        return None
    row = entry.row if isinstance(entry.row, StackDeploy) else None
    site = compute_site_status(state, stack) if is_unresolved else None
    variables = _list_discarded_variables(row)
    subject = ", ".join(variables) if shows_variables else "the variables"
    discarded = f"The change of {subject} was discarded." if variables else ""
    return StackFailureCause(
        entry=entry.number or "",
        deploy=None if row is None else row.number,
        run_id=entry.run.id if entry.run is not None else (row and row.source.run_id) or None,
        service=cause.service or None,
        stage=cause.stage,
        message=cause.message,
        details=cause.details,
        container_id=None if cause.replica is None else cause.replica.container_id,
        logs="".join(f"{line}\n" for line in cause.last_lines) if shows_logs else None,
        blocked=list(cause.blocked),
        also_failed=list(cause.also_failed),
        site=site,
        outcome=" ".join(
            filter(None, (_describe_rollback_outcome(row), _describe_site(state, stack, site), discarded))
        ),
        next_step=_ROLL_BACK_AGAIN
        if cause.stage == "cancelled" and entry.is_rollback
        else _recommend_next_step(state, stack, row, cause, shows_logs=shows_logs),
        alerts=list_alerts_caused_by_failure(state, entry, cause) if is_unresolved else [],
    )


def _describe_rollback_outcome(row: StackDeploy | None) -> str:
    if row is None:
        return "Nothing was deployed."
    target = "the previous deploy" if row.adoption is None else "the compose project"
    effects = {StackDeployStatus.ROLLED_BACK: "Rolled back", StackDeployStatus.ROLLING_BACK: "Rolling back"}
    return f"{effects[row.status]} to {target}." if row.status in effects else ""


def _list_discarded_variables(row: StackDeploy | None) -> list[str]:
    """Return the variables that a rolled-back deploy tried to change, such as ``MODE of web``.

    The list is empty if the deploy also changed anything else.
    """
    names = row.source.settings if row is not None and row.status is StackDeployStatus.ROLLED_BACK else ()
    is_all = all(each.startswith("variable ") for each in names)
    return [each.removeprefix("variable ") for each in names] if is_all else []


def _list_apps(state: State, stack: str) -> list[App]:
    return [state.apps[key] for key in state.get_indexed_keys(secondary_indexes.APPS_BY_STACK, stack)]


def _describe_site(state: State, stack: str, site: Site | None) -> str:
    if site == "degraded" and all(_list_served_flags(state, _list_apps(state, stack))):
        # The nodes' reports lag behind a rollback, and do not tell whether all requests fail.
        return "At the last check, requests to the site were failing or slow."
    return _SITES.get(site, "")


def _list_served_flags(state: State, apps: list[App]) -> list[bool]:
    """Return whether a replica serves each route, or each app with published ports if there is no route."""
    routes = ((app, route) for app in apps for route in app.spec.routes if route.redirect is None)
    return [count_serving_replicas(state, app, route) > 0 for app, route in routes] or [
        any(map(state.serves, state.list_app_tasks(app.name)))
        for app in apps
        if any(app.spec.published_container_ports.values())
    ]


def compute_site_status(state: State, stack: str) -> Site:
    """Return whether the stack's domains are served, or its published ports if it has no domain."""
    apps = _list_apps(state, stack)
    served = _list_served_flags(state, apps)
    if not any(served):
        return "down" if served else "none"
    has_trouble = any(any(list_persistent_problems(state, app.name)) for app in apps)
    return "serving" if all(served) and not has_trouble else "degraded"


def _recommend_next_step(
    state: State, stack: str, row: StackDeploy | None, cause: RootCause, *, shows_logs: bool
) -> StackNextStep:
    kind, summary = _STEPS[cause.stage]
    if CHOOSE_A_STEP in cause.reason:
        summary = "Take one of the steps in the failure's message, and deploy again."
    elif FOLLOW_THE_STEPS in cause.reason:
        summary = "Follow the steps in the failure's message, and deploy again."
    text = summary[0].lower() + summary[1:-1]
    if row is None:
        return StackNextStep(
            kind=kind, text=f"{text}; {suggest_deploy_command(state, stack)} retries this commit", summary=summary
        )
    is_lasting = row.status is StackDeployStatus.FAILED and row.adoption is None
    if is_lasting and row.failures and (row.rollback_changes or row.source.kind == "rollback"):
        return _advise_after_rollback(stack, cause)
    if (
        shows_logs
        and cause.failure is not None
        and (step := advise_on_database_errors_in_logs(state, stack, cause.failure))
    ):
        return step
    if cause.failure is not None:
        output = "\n".join(cause.last_lines) if shows_logs else ""
        # A rollback has removed the containers that the remedies refer to.
        is_gone = not is_lasting or cause.failure.deployment_id
        remedy = "" if is_gone else suggest_remedy(f"{cause.service} -n {stack}", cause.reason, output)
        # The cause already has the logs of a container that has exited.
        is_helpful = remedy and not remedy.endswith("shows the whole output")
        text = remedy if is_helpful else suggest_fix_after_rollback(cause.reason)
        if not is_helpful and cause.stage == "migration" and "check the logs" in text:
            text = "check the logs, correct the migration or its settings, then deploy again"
    if cause.advice:
        summary = "Roll back to the previous version, or fix the cause and deploy again."
        return StackNextStep(kind="roll_back", text=f"{text}; {cause.advice}", summary=summary)
    if "out of memory" in cause.reason:
        kind, summary = "edit_service", "Raise the service's memory limit."
    elif HOST_ADVICE in cause.reason:
        kind, summary = "edit_service", "Make the health check send a host that the app allows."
    elif cause.stage in ("start", "migration", "health_check") and _list_discarded_variables(row):
        # Another deploy would not have the discarded values.
        kind, summary = "edit_variables", "Correct the variable's value, and save it again."
        text = "correct the variable's value, then set it again"
    elif "since the update" in cause.reason:
        kind, summary = "deploy", "Find out why requests to the new version fail, and deploy again."
        text = "find out why requests to the new version fail, then deploy again"
    if PUSH_ADVICE in cause.reason:
        kind, summary = "edit_service", "Correct the image's name, or push the image to the cluster."
    if CANNOT_RUN_IMAGE in cause.reason:
        kind, summary = "edit_service", "Start a node with Docker or Podman."
    return StackNextStep(kind=kind, text=text, summary=summary)


def _advise_after_rollback(stack: str, cause: RootCause) -> StackNextStep:
    """Return the next step for a stack whose previous version has failed too, after a rollback.

    The probable cause is that the new version has migrated the data.
    """
    if "--with-data" in cause.advice:
        summary = "If the data was migrated, roll back with the data. Otherwise, fix the cause and deploy again."
        return StackNextStep(kind="roll_back_with_data", text=cause.advice, summary=summary)
    text = (
        f"if the data was migrated, run `hivemind stack rollback {stack} --with-data`, which needs a snapshot or"
        f" a backup. {cause.advice or 'Otherwise, fix the cause and deploy again.'}"
    )
    summary = "Fix the cause and deploy again. If the data was migrated, restore it first."
    return StackNextStep(kind="deploy", text=text, summary=summary)


def advise_on_database_errors_in_logs(state: State, stack: str, failure: DeployFailure) -> StackNextStep | None:
    """Return the next step if the logs show that a service lacks a database, or cannot connect to an added one."""
    for replica in failure.replicas:
        # The replica may belong to a migration that the failed service waits for. Its task may have been deleted.
        task = state.tasks.get(replica.container_id)
        name = failure.name if task is None or task.run else strip_namespace(task.app)
        row = find_row_by_name(state, "apps", stack, name) or find_row_by_name(state, "jobs", stack, name)
        if row is None:
            continue
        given = {*row.spec.env, *(mount.env for mount in (*row.spec.secrets, *row.spec.configs))}
        has_added = any(
            mount.env and mount.env.startswith(make_password_reference_name("")) for mount in row.spec.secrets
        )
        if has_added and (advice := advise_disabling_tls(name, replica.last_lines)):
            return StackNextStep(kind="edit_variables", text=advice, summary=f"{advice}.")
        for variable in infer_missing_url_variables(replica.last_lines):
            # A stack that already has a database server needs only the variable.
            apps = (state.apps[key] for key in list_keys(state, "apps", stack))
            if variable not in given and not any(URL_ENGINES[variable] in app.spec.image for app in apps):
                return StackNextStep(
                    kind="add_database",
                    text=f"{name} has no {variable}; {advise_adding_database(stack, variable)}",
                    summary=f"{name} has no {variable}. Add a database.",
                    engine=URL_ENGINES[variable],
                )
    return None
