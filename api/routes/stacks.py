"""API routes for stacks, which are deployed Compose projects.

They deploy, list, get, stop, start, restart, roll back and delete a stack, and return its logs and its last deployed
Compose file.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import asdict, replace

from api.containers.app_logs import LogSource, list_logged_tasks
from api.deploy_engine.check.writable_layer_data import list_stack_layer_data
from api.deploy_engine.commit.execution import DeployedObject
from api.deploy_engine.commit.submission import retry_on_stack_change
from api.deploy_engine.model.secret_substitution import map_secret_references
from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.plan.stack_jobs import plan_scheduled_job_resumption, plan_scheduled_job_suspension
from api.deploy_engine.settings.pipeline_variables import plan_secret_variable_removal
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.deploy_engine.stack_removal import StackRemovalPlan
from api.deps import Deps
from api.dispatch.batch import DeployMetadataWrite, Operation, run_atomically
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_resource_list_page
from api.formats.compose.files import ComposeAnswer, ComposeFiles
from api.formats.helm.releases import find_release_secret
from api.formats.helm.storage_secrets import plan_secret_deletion
from api.http.errors import Conflict, InvalidRequest, NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, RawResponse, Response, StreamedResponse
from api.resources.identity_cache import SourceIdentityCache
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.routes.containers import LOG_PARAMETERS, LOG_STREAMS, LogsAnswer, respond_with_logs
from api.stacks.compose_deploy import StackAnswer, StackBody, authorise_source_files, deploy_project
from api.stacks.source.stored_files import load_files, plan_file_storage
from api.stacks.source.stored_variables import list_secret_variables
from api.views.job import list_stack_jobs
from api.views.stack import (
    LABEL,
    LazyStackView,
    StackDetail,
    StackItem,
    apps_by_stack,
    has_only_settings,
    list_stack_names,
)
from consensus.apply.stack_objects import list_stack_members
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.commands import DeleteAdoption, RecordStackStop
from consensus.log.feature_levels import PAUSES
from consensus.model.app import App
from consensus.model.job import Job
from consensus.model.namespace import Name, strip_namespace
from consensus.model.stack_deploy import MigrationStatus
from consensus.model.stack_settings import SETTINGS_SECRET
from consensus.model.task import Task
from consensus.queries.apps.dependencies import is_app_stopped, list_ended_replicas
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import find_deploy_in_progress
from consensus.queries.deploys.stack_state import list_migration_records, rolls_back_to_stopped
from consensus.queries.stacks.migrated_data import warn_of_skipped_migrations
from consensus.queries.stacks.owned_objects import list_clone_created_keys
from consensus.queries.stacks.pauses import list_paused_services
from consensus.queries.volumes.adoptions import find_adoption_in_progress
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label
lazy from api.formats.compose.server_side_parsing import read_project
lazy from api.formats.compose.translation import ExistingObjects, list_existing_stack_objects
lazy from api.stacks.rollbacks import undo_last_deploy
lazy from api.stacks.settings.export import export_settings_to_files
lazy from api.stacks.source.rendered_specs import collect_deployed_objects, load_settings_and_rendering

_STACK_CONTENT_TABLES = ("apps", "jobs", "volumes")


class StackRevertBody(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The optional request body for rolling back a stack's last deploy.

    Attributes:
        checkpoint: the checkpoint from the deploy's response. The request is rejected if there has been another deploy
            since.
        failed: the apps and jobs that have failed. The rollback happens only if the deploy changed a listed app or job
            that worked before. An empty list means that the deploy itself failed.
        keep_secrets: whether all secrets keep their current values. Otherwise, a warning names those that return to an
            earlier value.
    """

    checkpoint: str | None = None
    failed: list[str] | None = None
    keep_secrets: bool = False


def _may_see_stack(context: ReadContext, name: str) -> bool:
    return context.identity.get_allowed_namespaces(get_read_permission("apps")).holds(name)


def _make_stack_view(context: ReadContext, name: str, apps: Sequence[App], watch_s: float = 0.0) -> LazyStackView:
    may_see = context.identity.get_allowed_namespaces(VIEW_ENV).holds(name)
    shows_logs = context.identity.may_read_logs(name)
    return LazyStackView(
        context.state,
        name,
        apps,
        context.now_s,
        watch_s,
        shows_variables=may_see,
        shows_logs=shows_logs,
        shows_nodes=context.may_read_nodes,
    )


STACK = ResourceType(
    name="Stack",
    plural="stacks",
    permission="",
    access=Access.SELF,
    has=lambda state, key: key in apps_by_stack(state),
    order=list_stack_names,
    item=lambda context, key: _make_stack_view(context, key, context.apps_by_stack[key]).make_item(),
    detail=lambda context, key: _make_stack_view(
        context, key, context.apps_by_stack[key], context.deploy_watch_s
    ).make_detail(),
    visible=_may_see_stack,
    listing=ListEndpointSpec("stacks", StackItem),
    type=StackDetail,
)


def _make_view_cache(_: Deps) -> SourceIdentityCache[State, LazyStackView]:
    return SourceIdentityCache(one_source=True)


async def list_stacks(call: Call) -> Response:
    """List the stacks that you may see."""
    context, used = call.read_context, call.parse_list_options().used_fields
    # Every open dashboard requests this list after each change, so they share the work.
    views, readable = (
        call.services.get_or_create_singleton(_make_view_cache),
        context.identity.get_allowed_namespaces(VIEW_ENV),
    )

    def show(name: str) -> StackItem:
        key = name, readable.holds(name)
        if (view := views.find(key, context.state)) is None:
            view = _make_stack_view(context, name, context.apps_by_stack[name])
            if not view.can_change_with_time:
                views.store(key, context.state, view)
        return view.make_item(used)

    return await make_resource_list_page(call, STACK, context, show)


async def get_stack(call: Call) -> Response:
    """Get a stack with its apps."""
    context, name = call.read_context, call.path["stack_name"]
    apps = require_visible_stack_apps(call)
    detail = _make_stack_view(context, name, apps, context.deploy_watch_s).make_detail()
    return Response(replace(detail, data_outside_volumes=await list_stack_layer_data(call, name, apps)))


def require_visible_stack_apps(call: Call) -> Sequence[App]:
    """Return the apps of the stack named in the request path.

    Raises NotFound if the stack does not exist or the user may not see it.
    """
    name = call.path["stack_name"]
    apps = apps_by_stack(call.state).get(name)
    if apps is None or not _may_see_stack(call.read_context, name):
        raise NotFound(f"there is no stack {name!r}")
    return apps


async def deploy_stack(call: Call) -> Response:
    """Deploy a Compose project as a stack, creating, updating and deleting objects to match its files.

    All objects change in one transaction. Each changed app is then rolled out according to its update strategy.
    Services that were stopped, or have exited or failed, start again. With `atomic`, the cluster either completes the
    deploy or rolls it back.
    """
    body = await call.decode_body(StackBody)
    name = parse_stack_name(call.path["stack_name"])
    variables = list_secret_variables(call, name)
    await authorise_source_files(call, name, body, variables)
    return Response(await deploy_project(call, name, body, variables))


def parse_stack_name(text: str) -> str:
    """Validate and return a stack name. Raises InvalidRequest if it is malformed."""
    try:
        return msgspec.convert(text, Name)
    except msgspec.ValidationError:
        raise InvalidRequest(
            f"expected a stack name of lowercase letters, digits, dots, dashes and underscores, got {text!r}"
        ) from None


async def revert_stack(call: Call) -> Response:
    """Roll back the apps, jobs and network policies that the last deploy has changed.

    The data in volumes stays as it is. Without `failed`, a second request undoes the first rollback.
    """
    body = await call.decode_body(StackRevertBody) if await call.has_body() else StackRevertBody()
    if body.keep_secrets and body.failed is not None:
        raise InvalidRequest("keep_secrets: expected only without `failed`, which restores the exact previous version")
    require_visible_stack_apps(call)
    name = call.path["stack_name"]
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "apps:update"), name)
    done = await retry_on_stack_change(
        call, name, lambda: undo_last_deploy(call, name, body.checkpoint, body.failed, keep_secrets=body.keep_secrets)
    )
    if done is None:
        return Response(StackAnswer(name=name, message="There was nothing to roll back", objects=[], warnings=[]))
    return Response(StackAnswer(name=name, message="Stack rollback started", **asdict(done)))


async def read_compose_file(call: Call) -> Response:
    """Parse a Compose file without deploying it."""
    body = await call.decode_body(ComposeFiles)
    name = parse_stack_name(call.path["stack_name"])
    # Reveal the stack's contents only to users who may deploy it.
    may_see = call.identity.get_allowed_namespaces(VIEW_ENV).holds(name)
    present = list_existing_stack_objects(call.state, name) if may_see else ExistingObjects()
    variables = load_settings_for_next_deploy(call, name).interpolation_variables if may_see else {}
    return Response(
        await trio.to_thread.run_sync(partial(read_project, name, body, present, stack_variables=variables))
    )


async def get_stack_file(call: Call) -> Response:
    """Get the Compose file of a stack's last deploy, with its accompanying files and variables."""
    require_visible_stack_apps(call)
    name = call.path["stack_name"]
    call.identity.authorise_in_namespace(VIEW_ENV, name)
    files = await load_files(call, name)
    if files is None:
        raise NotFound(f"the last deploy of stack {name!r} came without its compose file")
    # Replace secret values with references. Deploying the response resolves them again.
    references = {
        value: f"$({each})"
        for each, value in reversed(map_secret_references(list_secret_variables(call, name)).items())
    }
    environment = {key: references.get(value, value) for key, value in files.environment.items()}
    files = replace(files, environment=environment)
    if call.query.boolean("settings"):
        running = await trio.to_thread.run_sync(collect_deployed_objects, call.state, name)
        settings, _ = await load_settings_and_rendering(call, name)
        files = await trio.to_thread.run_sync(export_settings_to_files, files, settings, running)
    return Response(files)


async def delete_stack(call: Call) -> Response:
    """Delete a stack's apps, jobs and stored Compose file. By default, its other objects are kept.

    A stack deployed from git is disconnected from its repository, and its network policies and Helm release are deleted
    too. For a cloned stack, the apps and jobs that were copied with it are also deleted. For a stack that consists only
    of settings, the settings are deleted.
    """
    name = call.path["stack_name"]
    if not (
        _may_see_stack(call.read_context, name)
        and any(list_clone_created_keys(call.state, each, name) for each in _STACK_CONTENT_TABLES)
    ):
        require_visible_stack_apps(call)
    detachment = plan_git_disconnect(call.state, name)
    removal = StackRemovalPlan(call, name, volumes=call.query.boolean("volumes"), secrets=call.query.boolean("secrets"))
    more = (await plan_file_storage(call, name, None)).operations
    if detachment:
        # Delete the pipeline as a `DeployMetadataWrite`, so that its variables are not saved to stack settings that may
        # be deleted too.
        detachment = {title: DeployMetadataWrite(each.method, each.path) for title, each in detachment.items()}
        more = {**more, **_plan_policy_and_helm_deletion(call, name), **plan_secret_variable_removal(call, name)}
    if has_only_settings(call.state, name):
        more = {
            **more,
            "settings": DeployMetadataWrite("DELETE", f"/security/secrets/{SETTINGS_SECRET}?namespace={name}"),
        }
    planned = {**detachment, **removal.operations}
    deleted = {each.path for each in planned.values()}
    planned |= {title: each for title, each in more.items() if each.path not in deleted}
    last = _plan_adoption_record_deletion(call, name)
    if not (planned or last):
        raise Conflict(
            f"only the volumes of clone {name!r} are left: `hivemind stack rm {name} --volumes` deletes them"
        )
    await run_atomically(call, list(planned.values()), titles=[*planned, *["deploy"] * len(last)], last=last)
    return Response(Message(name=name, message="Stack deleted successfully", warnings=removal.warnings))


def _plan_adoption_record_deletion(call: Call, stack: str) -> list[DeleteAdoption]:
    """Return the command that deletes the record of a failed Compose project adoption, if there is one.

    The cluster rejects the command while the adoption is in progress.
    """
    if not call.state.get_indexed_keys(secondary_indexes.UNSWITCHED_ADOPTIONS, stack):
        return []
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "apps:delete"), stack)
    # If the rollback was refused, deleting the services is what lets the node restart the project.
    is_stuck = (
        find_deploy_in_progress(call.state, stack) is None and find_adoption_in_progress(call.state, stack) is not None
    )
    return [] if is_stuck else [DeleteAdoption(stack)]


def _plan_policy_and_helm_deletion(call: Call, stack: str) -> dict[str, Operation]:
    """Plan the deletion of a stack's network policies and Helm release, as far as the user has permission."""
    operations = {}
    if call.identity.get_allowed_namespaces(RequiredPermission(Access.OPERATE, "network-policies:delete")).holds(None):
        for policy in list_rows_by_label(call.state, "network_policies", stack, LABEL, stack):
            path = f"/security/network-policies/{policy.name}"
            operations[f"network-policy {policy.name}"] = Operation("DELETE", path)
    release = find_release_secret(call.state, stack, stack)
    if release is not None and call.identity.get_allowed_namespaces(
        RequiredPermission(Access.OPERATE, "secrets:delete")
    ).holds(stack):
        operations[f"release {stack}"] = plan_secret_deletion(release)
    return operations


def plan_git_disconnect(state: State, stack: str) -> dict[str, Operation]:
    """Return the API request that disconnects a stack from its git repository, as {display name: request}.

    The result is empty if the stack is not deployed from git.
    """
    if find_stack_pipeline(state, stack) is None:
        return {}
    return {f"pipeline {stack}": Operation("DELETE", f"/cicd/pipelines/{stack}?namespace={stack}")}


async def stop_stack(call: Call) -> Response:
    """Stop all apps of a stack. Their settings and replica counts are kept for the next start.

    The stack's scheduled jobs are suspended, and their runs are stopped.
    """
    changes = {
        strip_namespace(app.name): "none" if is_app_stopped(call.state, app) else "stop"
        for app in require_visible_stack_apps(call)
    }
    return await _stop_start_or_restart_apps(call, changes, plan_scheduled_job_suspension, "Stack stopped successfully")


async def start_stack(call: Call) -> Response:
    """Start a stack's stopped, exited and failed apps in dependency order.

    Its scheduled jobs resume, unless its files suspend them.
    """

    def is_down(app: App) -> bool:
        return _is_stopped_and_startable(call.state, app) or bool(list_ended_replicas(call.state, app))

    changes = {
        strip_namespace(app.name): "start" if is_down(app) else "none" for app in require_visible_stack_apps(call)
    }
    return await _stop_start_or_restart_apps(call, changes, plan_scheduled_job_resumption, "Stack started successfully")


async def restart_stack(call: Call) -> Response:
    """Replace the replicas of all apps of a stack, and start the apps and schedules that were stopped."""
    changes = {
        strip_namespace(app.name): _choose_restart_action(call.state, app) for app in require_visible_stack_apps(call)
    }
    return await _stop_start_or_restart_apps(
        call, changes, plan_scheduled_job_resumption, "Stack restarted successfully"
    )


def _choose_restart_action(state: State, app: App) -> str:
    """Return the verb that a stack restart applies to the app: `start`, `restart` or `none`.

    An app is skipped while a deploy runs its migration. A second run would hide the failure of the first, or keep
    running after its version was rolled back.
    """
    if _is_stopped_and_startable(state, app):
        return "start"
    return (
        "none"
        if any(each.status is MigrationStatus.RUNNING for each in list_migration_records(state, app))
        else "restart"
    )


def _is_stopped_and_startable(state: State, app: App) -> bool:
    """Return whether the app is stopped, or about to be, and may be started again.

    An app that has zero replicas in its Compose file stays stopped.
    """
    stopped = state.stopped_apps.get(app.name)
    is_disabled = not state.specs[app.name, app.revision].replicas if stopped is None else stopped.by_spec
    return not is_disabled if is_app_stopped(state, app) else rolls_back_to_stopped(state, app)


async def _stop_start_or_restart_apps(
    call: Call, changes: Mapping[str, str], plan_jobs: Callable[[State, str], Iterable[PlannedChange]], message: str
) -> Response:
    """Stop, start or restart the stack's apps atomically.

    `changes` maps each app name to `stop`, `start`, `restart` or `none`.
    """
    name = call.path["stack_name"]
    # Check the permission even if there is nothing to do.
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "apps:update"), name)
    operations = {
        f"app {app}": Operation("POST", f"/restart?namespace={name}", {"name": app})
        if verb == "restart"
        else Operation("POST", f"/apps/{app}/{verb}?namespace={name}")
        for app, verb in changes.items()
        if verb != "none"
    }
    jobs = list(plan_jobs(call.state, name))
    steps = [*operations.items(), *((f"job {job.name}", each) for job in jobs for each in job.follow_ups)]
    objects = [DeployedObject(kind="app", name=app, change=verb) for app, verb in changes.items()]
    objects += [DeployedObject(kind="job", name=job.name, change=job.verb) for job in jobs]
    # A paused job has the change `stop` if one of its runs is stopped, but stays paused.
    paused = list_paused_services(call.state, name)
    stopped = tuple(each.name for each in objects if each.change == "stop" and each.name not in paused)
    records = [RecordStackStop(name, stopped)] if stopped and call.state.feature_level >= PAUSES else []
    if steps:
        titles = [*(title for title, _ in steps), *(f"stack {name}" for _ in records)]
        await run_atomically(call, [each for _, each in steps], titles=titles, last=records)
    started = [
        app.name
        for app in list_stack_members(call.state, "apps", name)
        if changes.get(strip_namespace(app.name)) in ("start", "restart")
    ]
    warnings = list(warn_of_skipped_migrations(call.state, started, call.deps.secret_values.open))
    if not (objects or list_stack_members(call.state, "jobs", name)):
        warnings.append(f"stack {name} has no services yet, so nothing is running; deploy it first")
    return Response(StackAnswer(name=name, message=message, objects=objects, warnings=warnings))


async def get_stack_logs(call: Call) -> Response | RawResponse | StreamedResponse:
    """Get the logs of all apps and jobs of a stack."""
    require_visible_stack_apps(call)
    name = call.path["stack_name"]
    call.identity.authorise_in_namespace(RequiredPermission(Access.VIEW, "logs:read"), name)

    def tasks(state: State) -> list[Task]:
        owners: list[App | Job] = [*apps_by_stack(state).get(name, ()), *list_stack_jobs(state, name)]
        return [task for owner in owners for task in list_logged_tasks(state, owner.name)]

    source = LogSource(tasks, lambda state: name not in apps_by_stack(state))
    apps = [(app.spec.namespace, strip_namespace(app.name)) for app in apps_by_stack(call.state).get(name, ())]
    return await respond_with_logs(call, source, apps=apps)


ROUTES = (
    Route(method="GET", path="/stacks", access=STACK.access, handler=list_stacks, listing=STACK.listing),
    Route(
        method="GET",
        path="/stacks/{stack_name}",
        access=Access.SELF,
        handler=get_stack,
        parameters=(Parameter("scan", Kind.BOOLEAN, "wait up to 15 s for a new scan for `data_outside_volumes`"),),
        answer=StackDetail,
    ),
    Route(
        method="PUT",
        path="/stacks/{stack_name}",
        access=Access.SELF,
        handler=deploy_stack,
        body=StackBody,
        answer=StackAnswer,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/compose",
        access=Access.SELF,
        handler=read_compose_file,
        body=ComposeFiles,
        answer=ComposeAnswer,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/revert",
        access=Access.SELF,
        handler=revert_stack,
        body=StackRevertBody,
        answer=StackAnswer,
        batchable=False,
        replicated=False,
    ),
    *(
        Route(
            method="POST",
            path=f"/stacks/{{stack_name}}/{verb}",
            access=Access.SELF,
            handler=handler,
            answer=StackAnswer,
            batchable=False,
            replicated=False,
        )
        for verb, handler in (("stop", stop_stack), ("start", start_stack), ("restart", restart_stack))
    ),
    Route(
        method="GET",
        path="/stacks/{stack_name}/file",
        access=Access.SELF,
        handler=get_stack_file,
        parameters=(Parameter("settings", Kind.BOOLEAN, "include the stack's settings, except secret values"),),
        answer=ComposeFiles,
    ),
    Route(
        method="GET",
        path="/stacks/{stack_name}/logs",
        access=Access.SELF,
        handler=get_stack_logs,
        parameters=LOG_PARAMETERS,
        answer=LogsAnswer,
        streams=LOG_STREAMS,
    ),
    Route(
        method="DELETE",
        path="/stacks/{stack_name}",
        access=Access.SELF,
        handler=delete_stack,
        parameters=(
            Parameter("volumes", Kind.BOOLEAN, "delete the volumes of the apps, too, with their data"),
            Parameter(
                "secrets",
                Kind.BOOLEAN,
                "delete the secrets and config files that its deploys or cloning created, unless they are still needed",
            ),
        ),
        answer=Message,
        batchable=False,
        replicated=False,
    ),
)
RESOURCE_TYPES = (STACK,)
