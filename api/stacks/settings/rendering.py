"""Computes a stack's new specs after a settings change, preserving manual changes to its services.

The "source" is the set of specs that the stack's files define, and "rendering" means applying the settings to those
specs. Every render applies all saved settings, including earlier changes whose deploys failed. The running specs
contribute only their manual changes and the secret versions that they use.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

import trio
from msgspec import UNSET
from msgspec.structs import replace

from api.deploy_engine.check.loss_warnings import warn_of_unmounted_volumes
from api.deploy_engine.model.database_specs import make_data_volume_name
from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.route_guards import format_route
from api.deploy_engine.render.manual_changes import keep_manual_changes, keep_secret_and_config_versions
from api.deploy_engine.render.stack import RenderResult
from api.deploy_engine.rendering import apply_isolation_and_databases, choose_settings_to_store, make_rendering_record
from api.deploy_engine.settings.patch import StackSettingsChange
from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import load_settings_version
from api.deploy_engine.settings.variable_secrets import find_referenced_secrets
from api.deploy_engine.settings.variable_validation import warn_of_database_url_conflicts, warn_of_service_variables
from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.specs.secret_comparison import secret_has_value
from api.specs.stored_input_guard import cap_permissions_at_data_authors, limit_to_author_permissions
from api.stacks.source.stored_stack import StoredStackRenderer
from api.views.stack import LABEL, find_stack_files_secret
from consensus.apply.manual_changes import strip_cluster_filled_fields, unpin_secret_and_config_versions
from consensus.apply.stack_objects import list_stack_members
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.spec_merge import Path, list_differing_paths, make_route_key
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import StackDeployStatus
from consensus.model.stack_rendering import Rendering, StoredSource
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.secret_and_config_usage import FIELDS, list_secret_or_config_mounts
from consensus.queries.deploys.stack_deploys import find_newest_deploy, find_newest_settings_version
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.stacks.pauses import list_paused_services
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

_DataKey = tuple[str, str]
"""Identifies a secret or a config file as (table, name)."""


async def render_settings_change(
    call: Call,
    stack: str,
    body: StackSettingsChange,
    settings: tuple[StackSettings, StackSettings],
    previous: Rendering,
    running: DesiredObjects,
) -> tuple[DesiredObjects, list[str]]:
    """Return the objects that a settings change deploys, and warnings. Raises ApiError.

    `settings` holds the settings before and after the change.
    """
    present, changed = settings
    previous = _add_manual_services_to_source(previous, running, body, present)
    stored = StoredStackRenderer(call, stack, previous.source)
    is_pending = any(each.kind in ("update", "setting") for each in previous.unapplied)
    is_pending = is_pending or _has_undeployed_variables(call, stack, present)
    follows_secrets = bool(find_referenced_secrets(call.state, stack, present))
    has_contents = bool(body.variables) or is_pending or follows_secrets
    new = await stored.render(changed, has_contents=has_contents)
    old = await stored.render_with_fallback(present, has_contents=has_contents)
    notes = tuple(note for note in new.objects.notes if note.refused or note not in old.objects.notes)
    rendered = await apply_isolation_and_databases(call, stack, replace(new.objects, notes=notes))
    others = [old]
    if body.variables and _has_manual_changes(previous, running):
        # A field that uses a variable counts as set by the request, even if the variable keeps its value or only its
        # secret value changes.
        without = replace(
            changed, variables={key: each for key, each in changed.variables.items() if key not in body.variables}
        )
        with suppress(InvalidRequest):
            others.append(await stored.render(without))
    outdated = set[_DataKey]()
    if is_pending:
        outdated = {(table, name) for table in FIELDS for name in new.derived}
    elif follows_secrets:
        outdated = _list_outdated_secrets(call, stack, rendered, new.derived)
    if is_pending or outdated or (follows_secrets and previous.source.revealed):
        stored.cap_permissions_at_input_authors(call, present)
    elif body.variables or stored.uses_new_database_variables(changed):
        limit_to_author_permissions(call, find_stack_files_secret(call.state, stack), stack)
    merge = _ManualChangeMerger(call.state, stack, body, previous, running, outdated)
    wanted = await trio.to_thread.run_sync(merge.select_objects_to_deploy, rendered, new, others)
    unproven = {name: spec for name, spec in wanted.apps.items() if name in merge.unapplied or name not in running.apps}
    cap_permissions_at_data_authors(call, stack, ReplacedObjects(apps=dict(unproven)))

    deferred = dict(new.deferred) | await stored.find_unupdatable_secrets(present, changed)
    source = replace(
        previous.source, deferred=tuple(sorted({*previous.source.deferred, *deferred.keys() - new.deferred.keys()}))
    )
    warnings = [
        f"{name} takes effect at the next deploy: {deferred[name]}" for name in body.variables if name in deferred
    ]
    warnings += [*warn_of_database_url_conflicts(body, new.settings), *warn_of_service_variables(body, changed)]
    if body.variables and not warnings and present.variables != changed.variables and _renders_same_objects(old, new):
        warnings.append(
            "no service changes; for a variable that the files do not use, name the service with --service"
            if has_non_database_services(running, changed)
            else f"stack {stack} has no other services yet; its first deploy gets the variables"
        )
    warnings += [
        *merge.warnings,
        *_warn_of_database_disconnections(stack, old.settings, new.settings, new.objects.specs),
        *warn_of_unmounted_volumes(call.state, stack, old.objects.specs, new.objects.specs),
    ]
    rendering = make_rendering_record(source, new, rendered, Rendering())
    return replace(
        wanted, settings=choose_settings_to_store(call.state, changed, rendered), rendering=rendering
    ), warnings


def has_non_database_services(running: DesiredObjects, settings: StackSettings) -> bool:
    """Return whether the stack runs any service other than added databases.

    A database may be added before the first deploy of the stack's files.
    """
    return any(spec.name not in settings.databases for spec in running.workloads)


def _has_undeployed_variables(call: Call, stack: str, settings: StackSettings) -> bool:
    """Return whether stack variables changed without being deployed, such as by the flags of a failed pipeline run."""
    current = find_current_deploy(call.state, stack) or find_newest_deploy(call.state, stack)
    if current is None or current.objects.settings_version == find_newest_settings_version(call.state, stack):
        return False
    deployed = load_settings_version(call, stack, current.objects.settings_version)
    return deployed is not None and deployed.all_variables != settings.all_variables


def _list_outdated_secrets(call: Call, stack: str, rendered: DesiredObjects, derived: Collection[str]) -> set[_DataKey]:
    """Return the `derived` secrets that are out of date because a secret that a variable refers to was rotated."""
    return {
        ("secrets", name)
        for name, each in rendered.secrets.items()
        if name in derived and each.encoding == "text" and (row := find_secret(call.state, stack, name)) is not None
        if not secret_has_value(call, row, (each.content or "").encode())
    }


def _add_manual_services_to_source(
    previous: Rendering, running: DesiredObjects, body: StackSettingsChange, settings: StackSettings
) -> Rendering:
    """Return a copy of the rendering `previous` whose source specs also include manually created apps and jobs.

    Only the apps and jobs that the settings change refers to are added.
    """
    named = body.services.keys() - settings.added_services - {*previous.apps, *previous.jobs, *previous.obsolete}
    own = running.select(named)
    apps, jobs = (
        {name: unpin_secret_and_config_versions(spec) for name, spec in specs.items()} for specs in (own.apps, own.jobs)
    )
    source: StoredSource = replace(previous.source, apps=apps | previous.source.apps, jobs=jobs | previous.source.jobs)
    return replace(previous, source=source, apps=previous.apps | apps, jobs=previous.jobs | jobs)


def _has_manual_changes(previous: Rendering, running: DesiredObjects) -> bool:
    live = running.specs
    applied = (previous.apps | previous.jobs).items()
    return any(
        any(list_differing_paths(strip_cluster_filled_fields(spec), strip_cluster_filled_fields(live[name])))
        for name, spec in applied
        if name in live
    )


def _renders_same_objects(old: RenderResult, new: RenderResult) -> bool:
    return all(
        getattr(old.objects, name) == getattr(new.objects, name) for name in ("apps", "jobs", "secrets", "configs")
    )


class _ManualChangeMerger:
    """Merges newly rendered specs with the manual changes of the `running` services. Its methods block.

    `previous` is the rendering that was last deployed. `outdated` lists the secrets and config files that depend on
    variables which changed before this request.
    """

    def __init__(
        self,
        state: State,
        stack: str,
        body: StackSettingsChange,
        previous: Rendering,
        running: DesiredObjects,
        outdated: Collection[_DataKey],
    ) -> None:
        self.warnings: list[str] = []
        self._outdated = outdated
        self.unapplied = {each.service for each in previous.unapplied if each.kind == "update"}
        self._state, self._stack, self._body, self._previous = state, stack, body, previous
        self._paused = list_paused_services(state, stack)
        self._applied, self._running = previous.apps | previous.jobs, running.specs

    def select_objects_to_deploy(
        self, rendered: DesiredObjects, new: RenderResult, others: Collection[RenderResult]
    ) -> DesiredObjects:
        """Return the objects that the deploy must change or wait for. The stack's other objects are left alone.

        `new` is the stack rendered with the settings change. `rendered` holds the same objects, converted for
        deployment. `others` are renderings without the change, starting with the one from before the change.
        """
        specs = {}
        for name, spec in rendered.specs.items():
            named = {
                path
                for each in others
                for path in _list_differing_spec_fields(each.objects.specs.get(name), new.objects.specs[name])
            }
            if (merged := self._reapply_manual_changes(name, spec, named)) is not None:
                specs[name] = merged
        renewed = self._list_secrets_and_configs_to_write(rendered, new, next(iter(others)), specs)
        for name in specs.keys() & self._running.keys() - self.unapplied:
            specs[name] = keep_secret_and_config_versions(specs[name], self._running[name], renewed)
        newest = find_newest_deploy(self._state, self._stack)
        # After an unfinished or failed deploy, include all services, so that success means the whole stack is serving.
        is_proven = newest is None or newest.status in (StackDeployStatus.SUCCEEDED, StackDeployStatus.ROLLED_BACK)
        # The deploy also dismisses the failed rollouts of services that already have the desired spec.
        failed = {
            strip_namespace(app.name)
            for app in list_stack_members(self._state, "apps", self._stack)
            if app.failed_rollout
        }
        chosen = {
            name: spec
            for name, spec in specs.items()
            if not is_proven
            or name in failed
            or spec != self._running.get(name)
            or not renewed.isdisjoint(_list_secrets_and_configs(spec))
        }
        dropped = {*self._applied, *self._previous.obsolete} - rendered.specs.keys()
        spared = {(kind, name) for kind in ("app", "job") for name in self._running.keys() - dropped - chosen.keys()}
        policies = list_rows_by_label(self._state, "network_policies", self._stack, LABEL, self._stack)
        mounted = {mount.name for spec in chosen.values() for mount in spec.all_volume_mounts}
        return replace(
            rendered,
            apps={name: spec for name, spec in chosen.items() if name in rendered.apps},
            jobs={name: spec for name, spec in chosen.items() if name in rendered.jobs},
            volumes={name: volume for name, volume in rendered.volumes.items() if name in mounted},
            secrets={name: each for name, each in rendered.secrets.items() if ("secrets", name) in renewed},
            configs={name: each for name, each in rendered.configs.items() if ("config_files", name) in renewed},
            spared=frozenset(spared | {("network-policy", each.name) for each in policies}),
            # Removing a replica count setting restores the count from the files.
            unsized=rendered.unsized - {name for name, each in self._body.services.items() if each.replicas is None},
            pins=True,
        )

    def _reapply_manual_changes(self, name: str, spec: Any, named: set[Path]) -> Any:
        """Return a service's spec with its manual changes reapplied, or None if a user has deleted the service."""
        live, applied, change = self._running.get(name), self._applied.get(name), self._body.services.get(name)
        if applied is None:
            return spec
        if change is not None and change.spec is not UNSET:
            is_resized = not isinstance(applied, AppSpec) or applied.replicas != spec.replicas
            return replace(spec, replicas=0) if name in self._paused and not is_resized else spec
        if live is None and change is not None and change.extends:
            return spec
        if live is None:
            return None
        if not type(live) is type(applied) is type(spec):
            return spec
        if isinstance(live, AppSpec) and not live.replicas:
            # A variable that sets the replica count must not start a stopped service.
            named.discard(("replicas",))
        merged = keep_manual_changes(spec, applied, live, named.union(self._list_requested_field_paths(spec)))
        if change is None or not isinstance(merged, AppSpec):
            return merged
        self.warnings += [
            f"{format_route(route)} is not only a setting: if the stack's files have it, the next deploy"
            " serves it again,"
            f" with only their guards. To prevent that, run `hivemind set {name} -n {self._stack} --remove"
            f" routes.{make_route_key(route)}`"
            for route in filter(change.removes_route, merged.routes)
        ]
        return replace(merged, routes=[route for route in merged.routes if not change.removes_route(route)])

    def _list_requested_field_paths(self, spec: Any) -> Iterator[Path]:
        """Yield the field paths that the request sets for a service, even if the values equal those in the files."""
        prefixes: dict[str, Path] = {side.name: ("sidecars", side.name) for side in spec.sidecars} | {spec.name: ()}
        for service, change in self._body.services.items():
            # Each domain and path belongs to only one service.
            yield from (("routes", make_route_key(route)) for route in change.routes)
            if (prefix := prefixes.get(service)) is not None:
                yield from ((*prefix, *path) for path in change.list_patched_field_paths())

    def _list_secrets_and_configs_to_write(
        self, rendered: DesiredObjects, new: RenderResult, old: RenderResult, specs: Mapping[str, Any]
    ) -> set[_DataKey]:
        """Return the secrets and config files to write.

        Others are not rewritten, so manually updated values survive.
        """
        # The newest version of a generated secret may be from a change that was rolled back.
        gained = {
            data
            for name, spec in specs.items()
            for data in _list_secrets_and_configs(spec)
            - (_list_secrets_and_configs(self._running[name]) if name in self._running else set())
        }
        due = gained.union(self._outdated)
        return {
            (table, name)
            for table, field in FIELDS.items()
            for name, content in getattr(rendered, field).items()
            if content != getattr(old.objects, field).get(name) or (name in new.derived and (table, name) in due)
        }


def _list_differing_spec_fields(old: Any, new: Any) -> Iterator[Path]:
    return (
        iter(())
        if old is None
        else list_differing_paths(strip_cluster_filled_fields(old), strip_cluster_filled_fields(new))
    )


def _list_secrets_and_configs(spec: Any) -> set[_DataKey]:
    return {(table, mount.name) for table in FIELDS for mount in list_secret_or_config_mounts(spec, table)}


def _warn_of_database_disconnections(
    stack: str, old: StackSettings, new: StackSettings, names: Collection[str]
) -> Iterator[str]:
    for name in sorted(names):
        for database, each in old.get_database_connections(name).items():
            if database not in new.get_database_connections(name):
                yield f"{name} no longer gets the URL of {database} as {each.variable}"
    for name in sorted(old.databases.keys() - new.databases.keys()):
        volume = make_data_volume_name(name)
        yield (
            f"volume {volume} keeps the data of {name}, and adding the database again finds it;"
            f" `hivemind volume delete {format_for_command(volume, stack)}` deletes it"
        )
