"""Connects the pure stack renderer to the cluster: gathers its inputs, and adapts its result.

Rendering combines the objects from a stack's files with the stack's settings into the desired specs.
"""

from collections.abc import Collection, Mapping
from functools import partial

import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.adapt.clone_isolation import adapt_to_clone
from api.deploy_engine.adapt.free_ports import assign_free_ports
from api.deploy_engine.adapt.previews import adapt_to_preview
from api.deploy_engine.check.ciphertext import find_sops_ciphertext
from api.deploy_engine.check.missing_secrets import find_unresolved_secret_references
from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from api.deploy_engine.model.secret_substitution import (
    Variables,
    convert_configs_to_secrets,
    list_used_secret_references,
    map_secret_references,
    replace_values_with_references,
    warn_of_exposed_secrets,
)
from api.deploy_engine.settings.added_databases import (
    add_database_resources,
    list_databases_without_app,
    with_images_matching_data,
)
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import limit_permissions_to_settings_author, load_settings_for_next_deploy
from api.dispatch.call import Call
from api.http.errors import Conflict, InvalidRequest, PermissionDenied
from api.resources.name_resolution import get_read_permission
from api.specs import image_digest_pinning
from api.specs.stored_input_guard import limit_to_author_permissions
from consensus.authorization.access import Access, RequiredPermission
from consensus.log.feature_levels import SECRET_REFERENCES, STACK_SETTINGS, STORED_SOURCES
from consensus.model.app_spec import AppSpec
from consensus.model.image_pin import digests_by_image
from consensus.model.job import JobSpec
from consensus.model.secret_references import PREFIX, VARIABLES_SECRET
from consensus.model.stack_rendering import Rendering, StoredSource, Unapplied
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.secret_and_config_usage import list_secret_or_config_mounts
from consensus.queries.apps.unresolved_secret_references import describe_unresolved
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.store.state import State
lazy from api.deploy_engine.render.stack import RenderResult, Source, render

_SEARCH = (
    RequiredPermission(Access.OPERATE, "secrets:create"),
    RequiredPermission(Access.OPERATE, "secrets:update"),
    get_read_permission("secrets"),
)


class Provenance(Struct, frozen=True, kw_only=True):
    """The origin of the objects in a deploy of files.

    Attributes:
        source: the source record to store, without its specs. None if the files were interpolated with the current
            variables.
        referenced: the secret variables that reached the files as references, so that their values need not be searched
            for.
        previous: the stack's rendering before the deploy. Services that the deploy leaves alone are carried over from
            it.
    """

    source: StoredSource | None = None
    referenced: Collection[tuple[str, str]] = ()
    previous: Rendering | None = None


def may_search_for_secrets(call: Call, namespace: str) -> bool:
    """Return whether the request may have its texts searched for secret values.

    This needs permissions, because a match would confirm a guessed value.
    """
    return all(call.identity.get_allowed_namespaces(need).holds(namespace) for need in _SEARCH)


async def render_files_with_settings(
    call: Call,
    namespace: str,
    wanted: DesiredObjects,
    secret_variables: Variables,
    provenance: Provenance,
    *,
    labels: Mapping[str, str] | None,
    prune: bool,
) -> DesiredObjects:
    """Render the objects from a request's files together with the stack's settings. Raises `ApiError`.

    `labels` are the owner's labels if the whole stack is deployed, and otherwise None; see `Source`. For a whole stack,
    the result includes a `rendering` to store.
    """
    state, has_settings = call.state, call.state.feature_level >= STACK_SETTINGS
    stored = (wanted.settings or load_settings_for_next_deploy(call, namespace)) if has_settings else StackSettings()
    limit_permissions_to_settings_author(call, namespace, stored)
    settings = with_images_matching_data(state, namespace, stored)
    if wanted.unnumbered_ports and not _is_preview(state, namespace):
        wanted = await trio.to_thread.run_sync(assign_free_ports, state, namespace, wanted)
    if refusals := [*wanted.refusals, *await trio.to_thread.run_sync(find_sops_ciphertext, wanted)]:
        raise InvalidRequest("; ".join(map(str, refusals)))
    wanted, values, found = await _replace_secret_values(
        call, namespace, wanted, secret_variables, provenance, settings
    )

    previous = provenance.previous or Rendering()
    carried = _select_untouched_services(state, namespace, previous.source, wanted, prune=prune)
    base = replace(
        wanted,
        apps={**carried.apps, **wanted.apps},
        jobs={**carried.jobs, **wanted.jobs},
        unsized=wanted.unsized | carried.unsized,
    )
    bound = frozenset(list_used_secret_references(carried))
    given = provenance.source or StoredSource(variables=settings.interpolation_variables)
    run = None if call.identity.run is None else state.pipeline_runs.get(call.identity.run.id)
    frozen = bound.intersection(previous.source.frozen).difference(found)
    source = Source(objects=base, variables=given.variables, labels=labels, bound=bound, frozen=frozen)
    absent = list_databases_without_app(state, namespace, settings) if labels is None else []
    rendered = await trio.to_thread.run_sync(
        partial(render, namespace, source, settings, values | found, absent_databases=absent)
    )
    objects = await apply_isolation_and_databases(
        call, namespace, _omit_services(rendered, carried.specs.keys() - settings.added_services)
    )
    recorded = choose_settings_to_store(state, settings, objects) if has_settings else None
    if labels is None:
        return replace(objects, settings=recorded)
    kept = replace(
        given,
        commit=run.commit.hash if run is not None and run.commit is not None else "",
        apps=dict(base.apps),
        jobs=dict(base.jobs),
        unsized=tuple(sorted(base.unsized)),
        volume_policies={name: each for name, each in objects.volume_policies.items() if name in base.volume_policies},
        frozen=tuple(sorted({*frozen, *found})),
    )
    return replace(objects, settings=recorded, rendering=make_rendering_record(kept, rendered, objects, previous))


def _is_preview(state: State, namespace: str) -> bool:
    return (preview := state.previews.get(namespace)) is not None and preview.has_namespace


async def _replace_secret_values(
    call: Call,
    namespace: str,
    wanted: DesiredObjects,
    variables: Variables,
    provenance: Provenance,
    settings: StackSettings,
) -> tuple[DesiredObjects, dict[str, str], dict[str, str]]:
    """Replace secret values that arrived as plain text with references.

    Return the new objects, all secret values, and the values that were found in plain text.
    """
    if not (values := map_secret_references(variables)):
        return wanted, {}, {}
    if references := await trio.to_thread.run_sync(lambda: list(find_unresolved_secret_references(wanted))):
        limit_to_author_permissions(call, find_secret(call.state, namespace, VARIABLES_SECRET), namespace)
    if call.state.feature_level < SECRET_REFERENCES:
        why = "until all nodes are upgraded"
        if references:
            raise Conflict(
                f"{describe_unresolved(references)}: the files refer to secret variables, which cannot be"
                f" filled in {why}"
            )
        return _add_plain_text_note(wanted, why), {}, {}
    referenced = {value for _, value in provenance.referenced}
    plain = {name: value for name, value in values.items() if value not in referenced}
    if not may_search_for_secrets(call, namespace):
        revealed = provenance.source.revealed if provenance.source else {}
        lacked = next(
            need.permission for need in _SEARCH if not call.identity.get_allowed_namespaces(need).holds(namespace)
        )
        # Every deploy may use stack variables. Other secret values, such as a template's, require the permission.
        used = {*(PREFIX + each.variable for each in references), *(PREFIX + name for name in revealed)}
        if others := sorted(used.intersection(values).difference(map_secret_references(settings.secret_variables))):
            names = ", ".join(name.removeprefix(PREFIX) for name in others)
            raise PermissionDenied(
                f"the files refer to the secret variables {names}, which cannot be filled in without the"
                f" permission {lacked}"
            )
        wanted = _add_plain_text_note(wanted, f"without the permission {lacked}") if plain else wanted
        return await trio.to_thread.run_sync(convert_configs_to_secrets, wanted, ()), values, {}

    def hide() -> tuple[DesiredObjects, dict[str, str]]:
        hidden, found = replace_values_with_references(wanted, plain)
        notes = (note for spec in hidden.workloads for note in warn_of_exposed_secrets(spec, values))
        return convert_configs_to_secrets(replace(hidden, notes=(*hidden.notes, *notes)), values.values()), found

    wanted, found = await trio.to_thread.run_sync(hide)
    return wanted, values, found


def _add_plain_text_note(wanted: DesiredObjects, why: str) -> DesiredObjects:
    return replace(wanted, notes=(*wanted.notes, DeployNote("secret variables", f"are stored as plain text {why}")))


def _select_untouched_services(
    state: State, stack: str, source: StoredSource, wanted: DesiredObjects, *, prune: bool
) -> DesiredObjects:
    """Return the services of the previous source that a partial deploy leaves running."""
    spared, deployed = {name for _, name in wanted.spared}, wanted.specs

    def select[W: (AppSpec, JobSpec)](table: str, specs: Mapping[str, W]) -> dict[str, W]:
        left = (name for name in specs if name not in deployed and (name in spared or not prune))
        return {name: specs[name] for name in left if find_row_by_name(state, table, stack, name) is not None}

    apps, jobs = select("apps", source.apps), select("jobs", source.jobs)
    unsized = frozenset(apps.keys() & source.unsized)
    return DesiredObjects(apps=apps, jobs=jobs, volumes={}, secrets={}, configs={}, unsized=unsized, notes=())


def _omit_services(rendered: RenderResult, names: Collection[str]) -> DesiredObjects:
    """Return the rendered objects without the named services, or the generated secrets that only they use."""
    if not names:
        return rendered.objects
    objects = rendered.objects.select(rendered.objects.specs.keys() - names)
    used = {mount.name for spec in objects.workloads for mount in list_secret_or_config_mounts(spec, "secrets")}
    secrets = {name: each for name, each in objects.secrets.items() if name in used or name not in rendered.derived}
    return replace(objects, secrets=secrets, unsized=objects.unsized.difference(names))


async def apply_isolation_and_databases(call: Call, namespace: str, wanted: DesiredObjects) -> DesiredObjects:
    """Apply preview and clone isolation to the rendered objects, and complete add-on databases. Raises `ApiError`."""
    state = call.state

    def complete() -> DesiredObjects:
        isolated = adapt_to_clone(state, namespace, adapt_to_preview(state, namespace, wanted))
        if isolated.refusals:
            raise InvalidRequest("; ".join(map(str, isolated.refusals)))
        jobs = {name: image_digest_pinning.unpin_always_pull_job(state, spec) for name, spec in isolated.jobs.items()}
        return add_database_resources(
            state, namespace, isolated if isolated.pins_jobs else replace(isolated, jobs=jobs)
        )

    return await trio.to_thread.run_sync(complete)


def choose_settings_to_store(state: State, settings: StackSettings, objects: DesiredObjects) -> StackSettings:
    """Return the `settings` to store with a deploy of the rendered `objects`.

    The settings' `hidden` field records the values in the files that the settings override. Nodes of version 0.7.0 need
    it to remove a setting. Once the cluster is upgraded, the field is left unchanged, because it belongs to the earlier
    deploys.
    """
    if state.feature_level >= STORED_SOURCES or objects.settings is None:
        return settings
    names = {*objects.specs, *(side.name for spec in objects.workloads for side in spec.sidecars)}
    hidden = {name: each for name, each in settings.hidden.items() if name not in names}
    return replace(
        settings, hidden=hidden | {name: each for name, each in objects.settings.hidden.items() if name in names}
    )


def make_rendering_record(
    source: StoredSource, rendered: RenderResult, objects: DesiredObjects, previous: Rendering
) -> Rendering:
    """Build the `Rendering` to store for a deploy of `objects`. Other services keep their entries from `previous`."""
    others = rendered.objects.specs.keys() - objects.specs.keys()
    earlier = (each for each in previous.unapplied if each.kind in ("update", "setting"))
    unapplied = {
        *rendered.unapplied,
        *(Unapplied(kind="variable", name=name) for name in source.deferred),
        *(each for each in earlier if each.service in others or (others and not each.service)),
    }
    return Rendering(
        source=source,
        apps={name: spec for name, spec in previous.apps.items() if name in others} | dict(objects.apps),
        jobs={name: spec for name, spec in previous.jobs.items() if name in others} | dict(objects.jobs),
        unsized=tuple(sorted(rendered.objects.unsized)),
        unapplied=tuple(sorted(unapplied)),
    )


def record_digests(wanted: DesiredObjects) -> DesiredObjects:
    """Return `wanted` with its services' resolved image digests also recorded in its `rendering`."""
    if (rendering := wanted.rendering) is None:
        return wanted
    deployed = wanted.specs

    def pin[W: (AppSpec, JobSpec)](specs: Mapping[str, W]) -> dict[str, W]:
        return {
            name: image_digest_pinning.ResolvedDigests(digests_by_image(deployed[name]), []).pin_spec(spec)
            if name in deployed
            else spec
            for name, spec in specs.items()
        }

    source = replace(rendering.source, apps=pin(rendering.source.apps), jobs=pin(rendering.source.jobs))
    return replace(
        wanted, rendering=replace(rendering, source=source, apps=pin(rendering.apps), jobs=pin(rendering.jobs))
    )
