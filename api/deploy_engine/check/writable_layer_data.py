"""Finds data that a stack's containers have written to their writable layer, which a deploy would delete.

The nodes are queried for the stack's status and before its deploys. Only stacks without a compose file are checked,
because their files cannot declare volumes. A check has a timeout. It stops the deploy of a generated PHP site,
which expects its files to stay, and warns about any other. Whatever else removes such a site's container, its node
saves the files: see runtime/volumes/layers/site_files.py.
"""

from collections.abc import Iterator, Sequence

import trio
from msgspec import Struct, field
from msgspec.structs import replace

from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.plan.stages import DeployPlan
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call
from api.http.errors import ApiError, Conflict
from api.specs.parallel_image_lookup import run_concurrently_for_each
from api.views.writable_layer_data import (
    StackLayerData,
    advise_persisting_data,
    describe_data_outside_volumes,
    describe_data_paths,
    format_discard_flags,
    suggest_database_path,
)
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.rollout import can_update_in_place
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.database_data_paths import is_within
from consensus.model.mounts import normalize_path
from consensus.model.namespace import strip_namespace
from consensus.model.stack_rendering import StoredSource
from consensus.model.stack_settings import StackSettings
from consensus.model.task import Task
from consensus.queries.apps.dependencies import is_migration
from consensus.queries.apps.secret_and_config_usage import transform_secret_and_config_mounts
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.data_transfers import (
    explain_unfillable_volume,
    explain_unsavable_files,
    find_stored_source,
    keeps_site_files,
    list_file_mount_paths,
    list_mounted_paths,
    list_mounts_hiding_files,
    list_mounts_not_in_stack_files,
    list_replicas_with_containers,
)
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label
from runtime.container_access import ContainerGone, GatewayError, LayerData

_STATUS_WAIT_S, _DEPLOY_WAIT_S, _FULL_SCAN_WAIT_S = 1.0, 2.0, 15.0
_NETWORK_WAIT_S = 0.5
_MAX_REPLICAS, _MAX_CONTAINERS = 3, 30
_SAVED = "What it has written outside volumes is saved: see `hivemind volume kept ls` in about two minutes"


class _LayerCheckResult(Struct):
    """The data that an app's replicas have outside their volumes, by path.

    `problem` is the reason why one of the replicas could not be checked.
    """

    found: dict[str, LayerData] = field(default_factory=dict)
    problem: str = ""

    def list_undiscarded(self, discarded: Sequence[str] | None) -> list[LayerData]:
        return [each for each in self.found.values() if not any(is_within(each.path, path) for path in discarded or ())]


async def list_stack_layer_data(call: Call, stack: str, apps: Sequence[App]) -> list[StackLayerData] | None:
    """Return the services that have data outside their volumes, or None if this kind of stack is not checked.

    With the query parameter `scan`, wait for new scans, and also list the services that could not be checked.
    """
    state, scans = call.state, bool(call.query.boolean("scan"))
    if not _is_dockerfile_stack(find_stored_source(state, stack)):
        return None
    results = await _query_layer_data(call, state, apps, _FULL_SCAN_WAIT_S if scans else _STATUS_WAIT_S, is_fresh=scans)
    has_findings = any(each.found for each in results.values())
    listed, discarded = [], _list_discarded_paths_for_status(call, stack) if has_findings else None
    for app in apps:
        name, result = strip_namespace(app.name), results[app.name]
        if found := result.list_undiscarded(discarded):
            listed.append(describe_data_outside_volumes(state, app, found, discarded))
        elif scans and result.problem:
            listed.append(StackLayerData(service=name, paths=[], message=_describe_unchecked(name, result)))
    return listed


def _describe_unchecked(name: str, result: _LayerCheckResult) -> str:
    return f"{name} was not checked for data outside its volumes: {result.problem}"


async def warn_of_layer_data(call: Call, plan: DeployPlan) -> list[str]:
    """Return warnings about data in the containers that the plan replaces. Call this before applying the plan.

    Raises Conflict if a PHP site would lose data that the user has not given up.
    """
    state, stored = plan.state, find_stored_source(plan.state, plan.stack)
    source = stored if plan.wanted.rendering is None else plan.wanted.rendering.source
    is_checked = _is_dockerfile_stack(stored) or _is_dockerfile_stack(source)
    changes = [
        each
        for each in plan.changes
        if each.kind == "app"
        and (is_checked or (isinstance(each.after, AppSpec) and list_mounts_not_in_stack_files(source, each.after)))
    ]
    replaced = list(_list_replaced_apps(plan, changes))
    checked = [app for app, _ in replaced] if is_checked else []
    discarded = _list_discarded_paths(call, plan.stack, plan.wanted.settings) if checked else None
    wait_s = _DEPLOY_WAIT_S if discarded is None else _FULL_SCAN_WAIT_S
    results = await _query_layer_data(call, state, checked, wait_s, is_fresh=True)
    return [
        warning
        for app, spec in replaced
        for warning in _warn_of_app_data_loss(
            state, source, app, spec, results.get(app.name, _LayerCheckResult()), discarded
        )
    ]


async def require_site_files_kept(call: Call, stack: str, *, is_urgent: bool = False) -> None:
    """Raise Conflict if a change that restarts the stack outside a deploy would delete a PHP site's files.

    A change that `is_urgent` does not depend on a node that fails to respond.
    """
    state = call.state
    if (discarded := _list_discarded_paths(call, stack)) is None:
        return
    apps = list(list_rows_by_label(state, "apps", stack, STACK_LABEL, stack))
    results = await _query_layer_data(call, state, apps, _FULL_SCAN_WAIT_S, is_fresh=True)
    for app in apps:
        result = results[app.name]
        _refuse_loss(
            state,
            app,
            replace(result, problem="") if is_urgent else result,
            result.list_undiscarded(discarded),
            discarded,
        )


def _list_discarded_paths(call: Call, stack: str, planned: StackSettings | None = None) -> Sequence[str] | None:
    """Return the paths whose files a deploy may delete, or None if any may: in a preview, or in no PHP site."""
    if not keeps_site_files(call.state, stack):
        return None
    settings = filter(None, (load_settings_for_next_deploy(call, stack), planned))
    return sorted({normalize_path(path) for each in settings for path in each.build.discard_paths})


def _list_discarded_paths_for_status(call: Call, stack: str) -> Sequence[str] | None:
    """Like `_list_discarded_paths`, but if the settings cannot be read, let the status report all data."""
    try:
        return _list_discarded_paths(call, stack)
    except ApiError as error:
        call.warnings.append(f"the paths to discard are not known: {error.message}")
        return []


def _refuse_loss(
    state: State, app: App, result: _LayerCheckResult, lost: Sequence[LayerData], discarded: Sequence[str]
) -> None:
    """Raise Conflict if a PHP site's service would lose `lost`, or may lose data because it was not checked."""
    name = strip_namespace(app.name)
    if is_migration(state, app) or not (lost or result.problem) or "/" in discarded:
        return
    if lost:
        advice = advise_persisting_data(state, app, result.list_undiscarded(discarded), discarded)
        loss = f"{name} has {describe_data_paths(lost)} outside a volume, and this change would delete that data"
        problem, paths = f"{loss} with the container. {advice}", [*discarded, *(each.path for each in lost)]
    else:
        problem, paths = f"{_describe_unchecked(name, result)}. Try again, to keep any such data", ["/"]
    command = f"hivemind set web -n {app.spec.namespace} {format_discard_flags(paths)}"
    raise Conflict(f"{problem}. To let deploys delete it instead, run `{command}`")


def _is_dockerfile_stack(source: StoredSource | None) -> bool:
    return source is not None and source.method == "dockerfile"


def _list_replaced_apps(plan: DeployPlan, changes: Sequence[PlannedChange]) -> Iterator[tuple[App, AppSpec | None]]:
    """Yield each app whose containers are replaced, with its new spec, or with None if it is stopped or deleted."""
    state = plan.state
    for each in changes:
        app = find_row_by_name(state, "apps", plan.stack, each.name)
        if app is None or not list_replicas_with_containers(state, app):
            continue
        if each.verb in ("delete", "stop"):
            yield app, None
        elif each.verb == "restart":
            yield app, app.spec
        elif each.verb == "update" and isinstance(each.after, AppSpec) and _needs_new_replicas(plan, app, each.after):
            yield app, each.after


def _needs_new_replicas(plan: DeployPlan, app: App, spec: AppSpec) -> bool:
    state = plan.state
    unpinned = transform_secret_and_config_mounts(spec, lambda _, mount: replace(mount, pinned=0, skipped=0))
    if not can_update_in_place(state, to_user_facing_spec(state, app.spec), unpinned):
        return True
    renewed = {each.name for each in plan.changes if each.kind in ("secret", "config-file") and each.verb == "update"}
    pairs = zip((*app.spec.secrets, *app.spec.configs), (*spec.secrets, *spec.configs), strict=False)
    return any(
        new.on_change == "roll"
        and (strip_namespace(new.name) in renewed or new.used_version not in (0, old.used_version))
        for old, new in pairs
    )


def _warn_of_app_data_loss(
    state: State,
    source: StoredSource | None,
    app: App,
    spec: AppSpec | None,
    result: _LayerCheckResult,
    discarded: Sequence[str] | None,
) -> Iterator[str]:
    """Yield the warnings about one app. Raises Conflict for data outside `discarded`, unless that is None."""
    name, covered, copied = strip_namespace(app.name), list[str](), list[str]()
    for mount in () if spec is None else list_mounts_hiding_files(source, app.spec, spec):
        assert spec is not None
        covered.append(mount.mount_path)
        task, volume = list_replicas_with_containers(state, app)[0], strip_namespace(mount.name)
        start = f"{name}: the files that it has in {mount.mount_path} are not copied into volume {volume}, because"
        if reason := explain_unsavable_files(state, task, mount):
            if _has_writable_layer(state, task):
                deleted = "Unless they are in an anonymous volume, they are deleted with its containers"
                is_saved = discarded is not None and not is_migration(state, app)
                yield f"{start} {reason}. {_SAVED if is_saved else deleted}"
        elif reason := explain_unfillable_volume(state, app, spec, mount):
            yield f"{start} {reason}. {_SAVED}"
        else:
            copied.append(mount.mount_path)
    covered += list_file_mount_paths(spec) if spec else ()
    found = result.list_undiscarded(discarded)
    lost = []
    for each in found:
        if any(is_within(each.path, path) for path in covered):
            continue
        new_path = "" if each.folder else suggest_database_path(each)
        if new_path in result.found and any(is_within(new_path, path) for path in copied):
            yield f"{name}: this deploy keeps {new_path}, and deletes {each.path}; change the app to open the former"
        else:
            lost.append(each)
    if discarded is not None:
        _refuse_loss(state, app, result, lost, discarded)
    if lost:
        loss = (
            f"{name} has {describe_data_paths(lost)} outside a volume; this deploy deletes this data with the container"
        )
        yield loss if spec is None else f"{loss}. {advise_persisting_data(state, app, found, discarded)}"
    elif result.problem:
        yield _describe_unchecked(name, result)


def _has_writable_layer(state: State, task: Task) -> bool:
    node = state.nodes.get(task.node_id or "")
    return node is not None and node.facts.engine != "process"


async def _query_layer_data(
    call: Call, state: State, apps: Sequence[App], wait_s: float, *, is_fresh: bool
) -> dict[str, _LayerCheckResult]:
    """Query the nodes for each app's data outside volumes, and return the results by app key."""
    results = {app.name: _LayerCheckResult() for app in apps}
    tasks = [task for app in apps for task in list_replicas_with_containers(state, app)[:_MAX_REPLICAS]]
    tasks = [
        task
        for task in tasks
        if _has_writable_layer(state, task) and not is_node_lost_or_removed(state, task.node_id or "")
    ]

    async def ask(task: Task) -> None:
        result, mounted = results[task.app], list_mounted_paths(state.specs[task.app, task.revision])
        source = find_stored_source(state, state.apps[task.app].spec.namespace)
        is_php_site = source is not None and source.is_php_site
        try:
            with trio.fail_after(wait_s + _NETWORK_WAIT_S):
                found = await call.deps.containers.find_layer_data(
                    task, wait_s=wait_s, is_fresh=is_fresh, is_php_site=is_php_site
                )
        except ContainerGone:
            return
        except (GatewayError, trio.TooSlowError) as error:
            result.problem = str(error) or f"node {task.node_id} does not respond"
            return
        # The engine lists the mount points themselves as added files.
        result.found |= {each.path: each for each in found if not any(is_within(each.path, path) for path in mounted)}

    await run_concurrently_for_each(ask, tasks[:_MAX_CONTAINERS])
    return results
