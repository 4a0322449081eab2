"""Changes a stack's settings (variables, domains and service fields) and redeploys the stack.

The deploy uses the stack's stored definition, so it needs no git server, registry or build.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import islice

import trio
from msgspec.structs import asdict, replace

from api.deploy_engine.commit.execution import DeployResult, dry_run_plan, execute_plan
from api.deploy_engine.commit.submission import SubmitOptions, retry_on_stack_change
from api.deploy_engine.deploying import check_deploy_allowed, commit_plan, prepare_plan
from api.deploy_engine.model.desired_state import DesiredObjects, Owner
from api.deploy_engine.render.service_extensions import list_missing_mounts
from api.deploy_engine.settings.added_databases import with_database_defaults, with_images_matching_data
from api.deploy_engine.settings.patch import (
    StackSettingsChange,
    VariableChanges,
    describe_changed_settings,
    patch_settings,
)
from api.deploy_engine.settings.rollback_merge import keep_discard_paths
from api.deploy_engine.settings.store import (
    limit_permissions_to_settings_author,
    load_settings_for_next_deploy,
    plan_settings_update,
)
from api.deploy_engine.settings.variable_validation import (
    check_database_overrides,
    check_variable_references,
    uses_newer_variable_fields,
)
from api.dispatch.call import Call, raise_for_problems
from api.http.errors import Blocked, Conflict, InvalidRequest, NotFound, require_feature_level
from api.stacks.compose_deploy import StackAnswer
from api.stacks.settings.rendering import has_non_database_services, render_settings_change
from api.stacks.source.rendered_specs import collect_deployed_objects, load_source_and_rendered_specs
from api.stacks.source.secret_variables import mark_secret_overrides
from api.views.stack import LABEL
from consensus.commands import KeepStackRendering
from consensus.log.feature_levels import (
    BUILD_SETTINGS,
    DATABASE_VARIABLES,
    FIELD_SETTINGS,
    PHP_AND_HUGO_BUILDS,
    STACK_SETTINGS,
)
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import selector_matches_route
from consensus.model.namespace import strip_namespace
from consensus.model.operation import OperationStep
from consensus.model.secret_references import MIN_SECRET_LENGTH
from consensus.model.stack_deploy import DeploySource
from consensus.model.stack_rendering import StoredSource
from consensus.model.stack_settings import SETTINGS_SECRET, ServiceSettings, StackSettings
from consensus.queries.deploys.stack_deploys import find_newest_deploy, list_deploys
from consensus.queries.operations.operation_conflicts import explain_step_refusal
from consensus.store.state import State
lazy from api.deploy_engine.settings.patch_resolution import resolve_field_edits
lazy from api.deploy_engine.settings.patch_validation import check_patches_and_extends
lazy from api.stacks.build_settings import list_rebuild_hints, validate_build_settings
lazy from api.stacks.mounts.hidden_site_files import check_added_mounts

_MAX_NAMED_CHANGES = 20


async def change_settings(call: Call, stack: str, body: StackSettingsChange) -> StackAnswer:
    """Store the changed settings and deploy them. Raises ApiError, in which case nothing was changed."""
    require_feature_level(call.state.feature_level, STACK_SETTINGS)
    if (preview := call.state.previews.get(stack)) is not None and preview.has_namespace:
        raise Conflict(f"stack {stack!r} is a preview, and has no settings of its own; change those of {preview.stack}")
    done = await retry_on_stack_change(call, stack, lambda: run_settings_change(call, stack, body))
    message = "Settings saved" if done.deploy is None else "Stack deploy started"
    return StackAnswer(name=stack, message="Nothing was changed" if body.dry_run else message, **asdict(done))


async def run_settings_change(call: Call, stack: str, body: StackSettingsChange) -> DeployResult:
    """Run one attempt of `change_settings`: load the stack, patch its settings, and render, plan and commit."""
    state, owner = call.state, Owner(LABEL, stack)
    submission = _check_change_allowed(call, stack, body)
    present = with_images_matching_data(state, stack, load_settings_for_next_deploy(call, stack))
    limit_permissions_to_settings_author(call, stack, present)
    previous = await load_source_and_rendered_specs(call, stack)
    running = await trio.to_thread.run_sync(collect_deployed_objects, state, stack)

    _require_removed_settings_exist("variables", body.variables, present.variables)
    body = resolve_field_edits(body, present, previous.source)
    _check_feature_levels(state, body)
    if body.changes_nothing:
        return DeployResult([], ["the edit changes no field"])
    raise_for_problems(body.problems())
    body = with_database_defaults(state, stack, body, present, running)
    failed = (strip_namespace(each.name) for row in list_deploys(state, stack) for each in row.failures)
    _check_changes_fit_services(stack, body, present, running, {*previous.apps, *previous.jobs, *failed})
    body = await mark_secret_overrides(call, stack, body, present, running)

    settings = _patch_and_validate_settings(body, present, running)
    warnings = list(_warn_about_short_secrets(settings, body.variables))
    warnings += list_rebuild_hints(call, stack, body, (present, settings), previous.source)
    warnings += _warn_about_missing_services(stack, body, settings, running)
    if not (_has_services(body, running) and body.needs_deploy):
        await _store_without_deploy(call, stack, present, settings, dry_run=body.dry_run)
        return DeployResult([], warnings)

    wanted, notes = await render_settings_change(call, stack, body, (present, settings), previous, running)
    raise_for_problems(_list_split_databases(present, settings, running, wanted))
    await check_added_mounts(call, stack, wanted.apps.get("web"))
    submission = replace(submission, source=_make_deploy_source(previous.source, body))
    more = plan_settings_update(call, stack, wanted.settings or settings)
    plan, of_images = await prepare_plan(
        call, stack, wanted, state, owner=owner, prune=True, dry_run=body.dry_run, submission=submission
    )
    done = await commit_plan(call, plan, of_images, more, owner=owner, submission=submission, dry_run=body.dry_run)
    return replace(done, warnings=[*warnings, *notes, *done.warnings])


async def _store_without_deploy(
    call: Call, stack: str, present: StackSettings, settings: StackSettings, *, dry_run: bool
) -> None:
    """Store `settings`. They await the next deploy, unless only `discard_paths` changes, which nodes read directly."""
    operations = plan_settings_update(call, stack, settings)
    if dry_run:
        await dry_run_plan(call, [], operations)
        return
    is_applied = settings != present and keep_discard_paths(settings, present) == present
    await execute_plan(call, [], operations, [KeepStackRendering(stack)] if is_applied else [])


def _check_change_allowed(call: Call, stack: str, body: StackSettingsChange) -> SubmitOptions:
    """Raise ApiError if the stack cannot change now. Return options that refuse the deploy if another precedes it."""
    if reason := explain_step_refusal(call.state, OperationStep.SETTINGS_CHANGE, stack):
        raise Blocked(reason)
    newest = find_newest_deploy(call.state, stack)
    call.require_named_row_unchanged("secrets", stack, SETTINGS_SECRET)
    submission = SubmitOptions(
        atomic=True, timeout_s=body.timeout or 0.0, follows=0 if newest is None else newest.number
    )
    check_deploy_allowed(call, stack, submission)
    return submission


def _check_feature_levels(state: State, body: StackSettingsChange) -> None:
    if any(each.has_field_settings for each in body.services.values()):
        require_feature_level(state.feature_level, FIELD_SETTINGS)
    if uses_newer_variable_fields(body):
        require_feature_level(state.feature_level, DATABASE_VARIABLES)
    if body.build.list_changed_fields():
        require_feature_level(state.feature_level, BUILD_SETTINGS)
    if body.build.build_method in ("php", "hugo") or body.build.discard_paths:
        require_feature_level(state.feature_level, PHP_AND_HUGO_BUILDS)


def _patch_and_validate_settings(
    body: StackSettingsChange, present: StackSettings, running: DesiredObjects
) -> StackSettings:
    settings = _record_removed_db_images(present, patch_settings(present, body), running)
    check_patches_and_extends(body, settings, running)
    check_variable_references(body, present, settings)
    check_database_overrides(body, present, settings)
    validate_build_settings(body, settings)
    return settings


def _list_split_databases(
    present: StackSettings, settings: StackSettings, running: DesiredObjects, wanted: DesiredObjects
) -> Iterator[tuple[str, str]]:
    """Yield a problem for each new worker or cron job that would open an empty copy of its parent's database file.

    Existing ones get only a warning, so that their stacks stay deployable.
    """
    specs = {**running.specs, **wanted.specs}
    for name, own in settings.services.items():
        if own.extends in specs and name in specs and own.extends != present.get_service(name).extends:
            missing = list_missing_mounts(specs[name], specs[own.extends], own)
            yield from ((f"services.{name}", each.message) for each in missing if each.has_database)


def _has_services(body: StackSettingsChange, running: DesiredObjects) -> bool:
    return bool(running.workloads) or any(isinstance(each.spec, AppSpec) for each in body.services.values())


def _warn_about_missing_services(
    stack: str, body: StackSettingsChange, settings: StackSettings, running: DesiredObjects
) -> Iterator[str]:
    changes_database = body.needs_deploy and any(each.database for each in body.services.values())
    if not _has_services(body, running):
        yield f"stack {stack} has no services yet; its first deploy gets the settings"
    elif changes_database and not has_non_database_services(running, settings):
        yield f"stack {stack} has no other services yet; they get the URL at its first deploy"


def _record_removed_db_images(
    applied: StackSettings, settings: StackSettings, running: DesiredObjects
) -> StackSettings:
    removed = applied.databases.keys() - settings.databases.keys()
    specs = filter(None, (running.apps.get(name) or applied.services[name].spec for name in sorted(removed)))
    images = {name: image for name, image in settings.retained_images.items() if name not in settings.databases}
    return replace(settings, retained_images=images | {spec.name: spec.image for spec in specs})


def _require_removed_settings_exist(place: str, changes: VariableChanges, known: Collection[str]) -> None:
    for name in (name for name, given in changes.items() if given is None and name not in known):
        raise NotFound(f"{place}: there is no setting {name[:80]!r}; `hivemind env ls` shows where variables come from")


def _check_changes_fit_services(
    stack: str, body: StackSettingsChange, settings: StackSettings, running: DesiredObjects, rendered: Collection[str]
) -> None:
    """Check that each change applies to the service it names. Raises NotFound, InvalidRequest or Conflict.

    `rendered` names the services in the stack's stored definition, and those that have failed a deploy. They count as
    known even if a user or a rollback has deleted them, because the next deploy may recreate them.
    """
    for name, change in body.services.items():
        place, own = f"services.{name}", settings.get_service(name)
        if change.spec is None and not own.is_added_through_settings and running.has_service(name):
            raise InvalidRequest(f"{place}.spec: {name} was not added by a setting; remove it from the stack's files")
        is_new = isinstance(change.spec, AppSpec) or change.extends is not None
        if (is_new and not own.is_added_through_settings and running.has_service(name)) or (
            change.extends and own.spec is not None
        ):
            field = "extends" if change.extends else "spec"
            is_removable = own.is_added_through_settings and own.database is None
            advice = f", or first run `hivemind unset {name} -n {stack} --all`" * is_removable
            raise Conflict(
                f"{place}.{field}: stack {stack!r} already has a service {name!r}; choose another name{advice}"
            )
        is_known = running.has_service(name) or name in settings.services or name in rendered or is_new
        if has_non_database_services(running, settings) and not is_known:
            known = ", ".join(sorted(running.specs)[:20])
            raise NotFound(f"{place}: stack {stack!r} has no service {name!r}; its services are {known}")
        _require_removed_settings_exist(f"{place}.variables", change.variables, own.variables)
        if change.database is not None and isinstance(clients := change.database.services, tuple):
            _check_database_clients(f"{place}.database.services", clients, own, settings, running)
        if (change.database or own.database) and isinstance(change.replicas, int) and change.replicas > 1:
            raise InvalidRequest(f"{place}.replicas: expected 0 or 1, because two servers would damage the database")
        is_sized = isinstance(change.replicas, int)
        may_be_app = name in running.apps or "schedule" in change.unset
        if (change.routes or is_sized) and running.has_service(name) and not may_be_app:
            raise InvalidRequest(f"{place}: {name} is a job or a sidecar, which has no domains or replicas of its own")
        app = running.apps.get(name)
        keeps_scaling = {"mode", "autoscale"}.isdisjoint((*change.patch, *change.unset))
        if is_sized and keeps_scaling and app is not None and (app.is_global or app.autoscale is not None):
            raise InvalidRequest(f"{place}.replicas: {name} is global or autoscaled, so it has no fixed replica count")
        for text in change.remove_routes:
            if not any(
                selector_matches_route(text, route.domain, route.path)
                for route in (*own.routes, *(app.routes if app else ()))
            ):
                raise NotFound(f"{place}.remove_routes: {name} has no domain {text[:300]!r}")


def _check_database_clients(
    place: str, clients: Iterable[str], own: ServiceSettings, settings: StackSettings, running: DesiredObjects
) -> None:
    """Raise NotFound if a database's client list names an unknown service.

    Any name is accepted before the first deploy of the files, when the services are not yet known.
    """
    known = sorted({*running.apps, *running.jobs} - settings.databases.keys())
    chosen = own.database.services or () if own.database else ()
    for name in (name for name in clients if known and name not in known and name not in chosen):
        raise NotFound(f"{place}: expected some of {', '.join(known[:20])}, got {name!r}")


def _warn_about_short_secrets(settings: StackSettings, names: Collection[str]) -> Iterator[str]:
    for name, value in settings.secret_variables:
        if name in names and 0 < len(value) < MIN_SECRET_LENGTH:
            yield f"{name} has fewer than {MIN_SECRET_LENGTH} characters, so specs show it; use --service to hide it"


def _make_deploy_source(source: StoredSource, body: StackSettingsChange) -> DeploySource:
    """Return the origin of the deployed code (git, template or files), with the names of the changed settings."""
    return DeploySource(
        kind="git" if source.commit else "template" if source.template else "files",
        commit=source.commit,
        template=source.template,
        settings=tuple(islice(dict.fromkeys(describe_changed_settings(body)), _MAX_NAMED_CHANGES)),
    )
