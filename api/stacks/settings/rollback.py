"""Decides which stack settings (variables, domains and service fields) a rollback restores or keeps."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

import trio
from msgspec import Struct
from msgspec.structs import asdict, replace

from api.deploy_engine.model.desired_state import ComposeContent, DesiredObjects
from api.deploy_engine.model.secret_substitution import make_secret_variable_mount
from api.deploy_engine.render.manual_changes import keep_manual_changes, keep_secret_and_config_versions
from api.deploy_engine.render.settings import list_volume_mounts, map_generated_secrets
from api.deploy_engine.rendering import apply_isolation_and_databases, choose_settings_to_store, make_rendering_record
from api.deploy_engine.settings.added_databases import with_images_matching_data
from api.deploy_engine.settings.rollback_merge import (
    keep_discard_paths,
    list_changed_settings,
    list_changed_variables,
    list_unset_secret_variables,
    merge_rollback_settings,
)
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import (
    find_stack_pipeline_config,
    limit_permissions_to_settings_author,
    load_initial_settings,
    load_own_settings,
    load_settings_for_next_deploy,
    load_settings_version,
    plan_settings_update,
    translate_secret_unavailable,
)
from api.deploy_engine.settings.variable_secrets import (
    find_referenced_secrets,
    find_version_read_by,
    resolve_secret_variables,
)
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import require_feature_level
from api.specs.secret_comparison import secret_has_value
from api.stacks.settings.rollback_secrets import keep_current_secrets, warn_of_reverted_secrets
from api.stacks.source.rendered_specs import collect_deployed_objects, load_source_and_rendered_specs
from api.stacks.source.stored_files import load_files
from api.stacks.source.stored_stack import StoredStackRenderer
from api.views.stack import find_stack_files_secret
from consensus.apply.manual_changes import list_changed_fields
from consensus.log.feature_levels import KEPT_SECRETS, STACK_SETTINGS, STORED_SOURCES
from consensus.model.namespace import strip_namespace
from consensus.model.spec_merge import make_route_key, merge_three_way
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeploy
from consensus.model.stack_rendering import Rendering, Unapplied
from consensus.model.stack_settings import SETTINGS_SECRET, StackSettings, Variable
from consensus.queries.deploys.stack_deploys import (
    find_deploy_that_read_secrets,
    find_newest_deploy,
    find_newest_settings_version,
    list_deploys,
)
from consensus.queries.security.version_authors import find_author_permission_level
from consensus.store.state import State

_NOT_STORED_WARNING = "the earlier settings are no longer stored, so today's are kept"


class RestoredSettings(Struct, frozen=True):
    """The objects that a rollback restores, and the API operations that store their settings.

    `operations` is keyed by a description of each operation.

    Attributes:
        sized: the apps whose replica count comes from a setting, either now or in the rollback target.
        settings: the settings that `operations` store for a user-requested rollback; None if the stack has no settings.
        secrets: the generated secrets that are reset to the earlier values of their variables.
        kept: the services added through settings that stay as they currently are.
        earlier: the settings that the rollback target was deployed with; None if `settings` is.
    """

    objects: ReplacedObjects
    operations: Mapping[str, Operation] = {}
    warnings: list[str] = []
    sized: frozenset[str] = frozenset()
    settings: StackSettings | None = None
    secrets: Mapping[str, ComposeContent] = {}
    kept: frozenset[str] = frozenset()
    earlier: StackSettings | None = None


async def plan_settings_rollback(
    call: Call,
    stack: str,
    objects: ReplacedObjects,
    row: StackDeploy | None = None,
    *,
    restores_added: bool = False,
    keep_secrets: bool = False,
) -> RestoredSettings:
    """Compute the objects and settings that a user-requested rollback restores. Raises ApiError.

    The stack definition, settings and manual changes are restored from `objects`. Some settings keep their current
    values; `merge_rollback_settings` decides which. `row` is the deploy to roll back to, if known. With
    `keep_secrets`, every secret keeps its current value. Otherwise, a warning names those that do not.
    """
    if keep_secrets:
        require_feature_level(call.state.feature_level, KEPT_SECRETS)
    restored = await _restore_settings(
        call, stack, objects, row, restores_added=restores_added, keep_secrets=keep_secrets
    )
    today = load_settings_for_next_deploy(call, stack)
    settings = restored.settings or today
    if not keep_secrets:
        reverted = warn_of_reverted_secrets(call, stack, restored.objects, settings, today)
        return replace(restored, warnings=[*restored.warnings, *reverted])
    kept = await keep_current_secrets(call, stack, restored.objects, restored.earlier or today, settings)
    return replace(restored, objects=kept.objects, secrets=kept.writes, warnings=[*restored.warnings, *kept.warnings])


async def _restore_settings(
    call: Call,
    stack: str,
    objects: ReplacedObjects,
    row: StackDeploy | None,
    *,
    restores_added: bool,
    keep_secrets: bool,
) -> RestoredSettings:
    if not _uses_stored_settings(call.state, stack):
        return RestoredSettings(objects)
    if (earlier := await _load_rollback_target_settings(call, stack, objects)) is None:
        return RestoredSettings(objects, warnings=[_NOT_STORED_WARNING])
    earlier, unrestored = (earlier, []) if row is None else _with_secret_values_of_deploy(call, earlier, row)
    today = with_images_matching_data(call.state, stack, load_own_settings(call, stack))
    limit_permissions_to_settings_author(call, stack, earlier, objects.settings_version)
    limit_permissions_to_settings_author(call, stack, today)
    target = await load_source_and_rendered_specs(call, stack, objects, row)
    settings, kept = merge_rollback_settings(
        earlier, today, target.source, restores_added=restores_added, keep_secrets=keep_secrets
    )
    previous = await load_source_and_rendered_specs(call, stack)
    stored = StoredStackRenderer(call.copy_for_next_command(), stack, target.source, objects.files_version)
    rendered = await stored.render_with_fallback(settings)
    base = (await stored.render_with_fallback(earlier)).objects
    if rendered.deferred:
        # The files may no longer be stored. The values that came from variables are then kept, as manual changes.
        target = replace(target, apps=dict(base.apps), jobs=dict(base.jobs))
    applied, own = target.apps | target.jobs, base.select(base.specs.keys() - earlier.added_services).specs
    is_unadmitted = stored.is_outdated(earlier) and any(
        list_changed_fields(applied.get(name, spec), spec) for name, spec in own.items()
    )
    if is_unadmitted or stored.uses_new_database_variables(settings):
        stored.cap_permissions_at_input_authors(call, earlier, objects.settings_version)
    specs = await apply_isolation_and_databases(call, stack, replace(rendered.objects, notes=()))
    # A worker that the rollback keeps cannot go on running the current code if the earlier version lacks the service
    # that the worker extends.
    skipped = kept.intersection(specs.specs) | (earlier.added_services - settings.added_services)
    objects = await trio.to_thread.run_sync(
        _merge_rollback_target, call.state, stack, objects, (target, previous), specs, skipped
    )
    # An added service that no deploy has created yet stays unapplied.
    absent = sorted(kept.intersection(specs.specs).difference(previous.apps, previous.jobs))
    pending = Rendering(unapplied=tuple(Unapplied(kind="setting", service=name, name="spec") for name in absent))
    rendering = make_rendering_record(target.source, rendered, specs.select(specs.specs.keys() - absent), pending)
    objects = replace(objects, rendering=rendering)
    settings = choose_settings_to_store(call.state, settings, specs)
    changed = ", ".join(list_changed_variables(today, settings))
    sized = {name for each in (today, settings) for name, own in each.services.items() if own.replicas is not None}
    warnings = [f"the rollback changes these variables: {changed}"] * bool(changed)
    warnings += (
        f"secret {name} no longer has its version from that deploy, so its variables may get its current value"
        for name in unrestored
        if not keep_secrets
    )
    if keep_secrets and (unset := list_unset_secret_variables(earlier, settings)):
        warnings.append(f"these secret variables were removed since, and stay unset: {', '.join(unset)}")
    warnings += map(str, rendered.unused)
    operations, secrets = (
        plan_settings_update(call, stack, settings),
        _list_secrets_to_reset(call, stack, objects, settings),
    )
    return RestoredSettings(objects, operations, warnings, frozenset(sized), settings, secrets, kept, earlier)


def _with_secret_values_of_deploy(
    call: Call, settings: StackSettings, row: StackDeploy
) -> tuple[StackSettings, list[str]]:
    """Return `settings` with the values that their referenced secrets had for the deploy `row`. Raises ApiError.

    Also returns the names of the secrets whose version from that deploy is no longer stored.
    """
    state, stack = call.state, row.stack
    reader, _ = find_deploy_that_read_secrets(list_deploys(state, stack), row.number, row.objects.rendering)
    reader = reader or row
    unrestored = [
        strip_namespace(each.name)
        for each in find_referenced_secrets(state, stack, settings)
        if find_version_read_by(state, each, reader) is None
    ]
    with translate_secret_unavailable():
        return resolve_secret_variables(
            state, call.deps.secret_values.open, stack, settings, read_by=reader
        ), unrestored


async def plan_exact_settings_restore(call: Call, stack: str, objects: ReplacedObjects) -> RestoredSettings:
    """Plan to restore the settings that `objects` were deployed with, keeping only the current `discard_paths`.

    The specs in `objects` already reflect those settings, so they are not recomputed. Raises ApiError.
    """
    state, version = call.state, objects.settings_version
    if not _uses_stored_settings(state, stack) or find_secret(state, stack, SETTINGS_SECRET) is None:
        return RestoredSettings(objects)
    if (earlier := await _load_rollback_target_settings(call, stack, objects)) is None:
        return RestoredSettings(objects, warnings=[_NOT_STORED_WARNING])
    failed = find_newest_deploy(state, stack)
    if state.feature_level < STORED_SOURCES and not (failed and failed.source.settings):
        # A failed deploy of files has changed no variable.
        today = load_own_settings(call, stack)
        earlier = replace(earlier, variables=today.variables, variables_secret=today.variables_secret)
    elif call.identity.run is not None:
        # A pipeline run never writes variables, so its services may have other values than the saved ones.
        today = load_own_settings(call, stack)
        saved = replace(earlier, variables=today.variables, shared_variables=today.shared_variables)
        objects = _mark_unapplied(objects, list_changed_settings(earlier, saved))
    secrets = _list_secrets_to_reset(call, stack, objects, earlier)
    return RestoredSettings(objects, _plan_settings_version_write(call, stack, earlier, version), secrets=secrets)


async def plan_failed_deploy_settings_revert(
    call: Call, objects: ReplacedObjects, failed: StackDeploy
) -> RestoredSettings:
    """Plan the settings changes for automatically rolling back the deploy `failed`. Raises ApiError.

    `objects` is the state that the rollback returns to.

    Only the settings that this deploy changed are reverted. Settings from deploys that it superseded stay saved, but
    are marked as unapplied.
    """
    stack, version = failed.stack, failed.previous_settings
    if not _uses_stored_settings(call.state, stack):
        return RestoredSettings(objects)
    settings, operations = load_own_settings(call, stack), {}
    if version is not None:
        before, after = (
            load_settings_version(call, stack, each) for each in (version, failed.objects.settings_version)
        )
        if before is None or after is None:
            return RestoredSettings(objects, warnings=[_NOT_STORED_WARNING])
        # A git-deployed stack's variables can change without a deploy. Keep such later changes.
        fields = merge_three_way(
            asdict(settings), asdict(after), asdict(before), lambda _, is_conflict: not is_conflict
        )
        is_newest = failed.objects.settings_version == find_newest_settings_version(call.state, stack)
        settings = StackSettings(**fields)
        operations = _plan_settings_version_write(call, stack, settings, version if is_newest else 0)
    earlier = await _load_rollback_target_settings(call, stack, objects)
    kept = [Unapplied(kind="setting")] if earlier is None else list(list_changed_settings(earlier, settings))
    objects = _mark_unapplied(objects, kept)
    names = ", ".join(f"{each.name} of {each.service}" if each.service else each.name for each in kept if each.name)
    warnings = [f"these settings are kept, and take effect with the next deploy: {names}"] * bool(names)
    return RestoredSettings(
        objects, operations, warnings, secrets=_list_secrets_to_reset(call, stack, objects, earlier)
    )


def _mark_unapplied(objects: ReplacedObjects, settings: Iterable[Unapplied]) -> ReplacedObjects:
    if objects.rendering is None:
        return objects
    unapplied = tuple(sorted({*objects.rendering.unapplied, *settings}))
    return replace(objects, rendering=replace(objects.rendering, unapplied=unapplied))


def _list_secrets_to_reset(
    call: Call, stack: str, objects: ReplacedObjects, earlier: StackSettings | None
) -> dict[str, ComposeContent]:
    """Return the generated secrets that must be reset to their values in the `earlier` settings.

    Apps return to their old secret versions anyway, but jobs, new services and manual updates use the newest version.
    """
    if earlier is None or call.state.feature_level < STORED_SOURCES:
        return {}
    frozen = (
        {make_secret_variable_mount(name).name for name in objects.rendering.source.frozen} if objects.rendering else ()
    )
    today = map_generated_secrets(load_own_settings(call, stack))
    return {
        name: ComposeContent(content=value)
        for name, value in map_generated_secrets(earlier).items()
        if value != today.get(name) and name not in frozen
        if (row := find_secret(call.state, stack, name)) is not None and not secret_has_value(call, row, value.encode())
    }


def _uses_stored_settings(state: State, stack: str) -> bool:
    has_store = (
        find_secret(state, stack, SETTINGS_SECRET) is not None or find_stack_pipeline_config(state, stack) is not None
    )
    return has_store and state.feature_level >= STACK_SETTINGS and stack not in state.previews


def _plan_settings_version_write(call: Call, stack: str, settings: StackSettings, version: int) -> dict[str, Operation]:
    """Return the operations that store an earlier `version` of the settings again, with its author's permissions."""
    row = find_secret(call.state, stack, SETTINGS_SECRET)
    settings = keep_discard_paths(settings, load_own_settings(call, stack))
    return plan_settings_update(
        call, stack, settings, find_author_permission_level(call.state, row, version) if row and version else None
    )


async def list_variables_changed_since_deploy(call: Call, stack: str, objects: ReplacedObjects) -> list[str]:
    """Return the variables whose values have changed since the deploy of `objects`. Raises ApiError."""
    earlier = await _load_rollback_target_settings(call, stack, objects)
    return [] if earlier is None else list(list_changed_variables(load_settings_for_next_deploy(call, stack), earlier))


async def _load_rollback_target_settings(call: Call, stack: str, objects: ReplacedObjects) -> StackSettings | None:
    """Return the settings that `objects` were deployed with, or None if they are unknown."""
    if call.state.feature_level < STACK_SETTINGS:
        return None
    if objects.settings_version or objects.rendering is not None:
        return load_settings_version(call, stack, objects.settings_version)
    return await _reconstruct_initial_settings(call, stack, load_own_settings(call, stack), objects)


async def _reconstruct_initial_settings(
    call: Call, stack: str, applied: StackSettings, objects: ReplacedObjects
) -> StackSettings:
    """Reconstruct the settings of a deploy that predates stored settings.

    The only settings that existed then were the variables of a git-deployed stack.
    """
    variables, files_row = applied.first_git_variables, find_stack_files_secret(call.state, stack)
    if (
        find_stack_pipeline_config(call.state, stack)
        and files_row is not None
        and objects.files_version in files_row.versions
    ):
        files = await load_files(call, stack, objects.files_version)
        variables = {name: files.environment.get(name, text) if files else text for name, text in variables.items()}
    first = load_initial_settings(call, stack)
    return replace(first, variables=first.variables | {name: Variable(text) for name, text in variables.items()})


def _merge_rollback_target(
    state: State,
    stack: str,
    objects: ReplacedObjects,
    renderings: tuple[Rendering, Rendering],
    rendered: DesiredObjects,
    skipped: Collection[str],
) -> ReplacedObjects:
    """Return the rollback target `objects` with newly rendered services, preserving manual changes.

    The manual changes come from `objects`, or from the running spec if `objects` lacks the service. `renderings` holds
    the rendering of `objects` and the rendering of the running stack. `skipped` names the services whose entries in
    `objects` are ignored, because the rollback neither adds nor removes them.
    """
    assert rendered.settings is not None
    running, services = collect_deployed_objects(state, stack), rendered.settings.services.items()
    routes = {("routes", make_route_key(route)) for _, each in services for route in each.routes}
    volumes = {name: {one.path for one in list_volume_mounts(each)} for name, each in services}

    def merge(field: str) -> dict[str, Any]:
        specs = {name: spec for name, spec in getattr(objects, field).items() if name not in skipped}
        for name, spec in getattr(rendered, field).items():
            live = specs.get(name, getattr(running, field).get(name))
            applied = getattr(renderings[name not in specs], field).get(name)
            if live is not None and applied is not None:
                merged = keep_manual_changes(spec, applied, live, routes.union(volumes.get(name, ())))
                merged = keep_secret_and_config_versions(merged, live)
                specs |= {name: merged} if name in specs or merged != live else {}
        return specs

    return replace(objects, apps=merge("apps"), jobs=merge("jobs"))
