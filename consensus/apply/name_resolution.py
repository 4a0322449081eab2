"""Resolves the user-facing names in a command to row keys (see `consensus.store.name_resolution`).

This happens when the command is applied, against the state at that moment, so two concurrent creations cannot get the
same key.

In a spec, a bare name means a row of the spec's own namespace. Volumes, secrets, config files and the app's services
must be in that namespace. Apps in `depends_on`, and apps and services in `service_affinity`, may be in another
namespace, as in ``shop/web``.
"""

from collections.abc import Callable, Mapping
from typing import Any, cast

from msgspec.structs import replace

from consensus import commands
from consensus.apply.draft import Draft
from consensus.commands.base import CreateRow
from consensus.log.feature_levels import JOB_MOUNT_PINS, NAMES_PER_NAMESPACE
from consensus.model.affinity import map_affinity_values
from consensus.model.app_spec import AppSpec, Port
from consensus.model.http_route import HttpRoute
from consensus.model.job import JobSpec
from consensus.model.namespace import DEFAULT, split, strip_namespace
from consensus.model.workload import WorkloadSpec
from consensus.outcomes import Refusal, invalid
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.namespace_authorization import NAMED_TABLES, WORKLOADS, make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key, make_shortest_reference, resolve_reference
from consensus.store.state import State
from consensus.store.tables import TABLE_OF, find_command_table

Change = Callable[[str], str]


class _Misplaced(Exception):
    """A name specifies a namespace that is not allowed there. The message names the field."""


def resolve_names(draft: Draft, command: commands.AnyCommand) -> commands.AnyCommand | Refusal:
    """Return `command` with its names resolved to row keys, or a refusal if a name is in the wrong namespace.

    While the cluster may contain nodes too old to support per-namespace names, each name is used as the key unchanged.
    """
    if draft.state.feature_level < NAMES_PER_NAMESPACE:
        return command
    naming = _RESOLVERS.get(type(command))
    try:
        if naming is not None:
            return naming(draft, command)
        return _resolve_generic_new_row(draft, command) if isinstance(command, CreateRow) else command
    except _Misplaced as error:
        return invalid(str(error))


def split_namespace_and_name(name: str, namespace: str) -> tuple[str, str]:
    """Return (namespace, bare name) for a new row. Raises `ValueError` if `name` has a conflicting namespace."""
    given, bare = split(name)
    if given is not None and namespace not in (DEFAULT, given):
        raise ValueError(f"namespace: expected {given!r}, as in the name, or none, got {namespace!r}")
    return given or namespace, bare


def _resolve_new_name(state: State, name: str, namespace: str, *tables: str) -> dict[str, str]:
    """Return the values of the `name` (its key) and `namespace` fields for a new row."""
    try:
        namespace, bare = split_namespace_and_name(name, namespace)
    except ValueError as error:
        raise _Misplaced(str(error)) from None
    return {
        "name": find_or_make_row_key(make_namespace_lookup(state, *tables), namespace, bare),
        "namespace": namespace,
    }


def _resolve_in_namespace(state: State, namespace: str, field: str, reference: str, table: str) -> str:
    """Resolve a reference to a row that must be in `namespace`. Raises `_Misplaced` otherwise."""
    given, name = split(reference)
    if given not in (None, namespace):
        raise _Misplaced(f"{field}: expected a name in namespace {namespace!r}, got {reference!r}")
    return find_or_make_row_key(make_namespace_lookup(state, table), namespace, name)


def _make_reference_resolver(draft: Draft, namespace: str, table: str) -> Change:
    home = make_namespace_lookup(draft.state, table)
    return lambda reference: resolve_reference(home, namespace, reference, sees=draft.may_reveal_namespace)


def _resolve_spec_references[W: WorkloadSpec](draft: Draft, spec: W, **named: str) -> W:
    """Return `spec` with the fields in `named` replaced, and with all its references resolved to keys."""
    state, spec = draft.state, replace(spec, **named)
    namespace = spec.namespace
    places = {
        mount.name: f"{where}volumes[{i}].name"
        for where, container in spec.containers
        for i, mount in enumerate(container.volumes)
    }
    spec = _map_spec_references(
        spec,
        volume=lambda name: _resolve_in_namespace(state, namespace, places[name], name, "volumes"),
        app=_make_reference_resolver(draft, namespace, "apps"),
        service=_make_reference_resolver(draft, namespace, "services"),
        data=lambda table, name, path: _resolve_in_namespace(state, namespace, path, name, table),
    )
    if not isinstance(spec, AppSpec):
        return spec
    changes: dict[str, Any] = {}
    if any(port.service for port in spec.ports):
        changes["ports"] = [_resolve_port_service(state, namespace, i, port) for i, port in enumerate(spec.ports)]
    if spec.aliases:
        changes["aliases"] = [
            _resolve_in_namespace(state, namespace, f"aliases[{i}]", alias, "services")
            for i, alias in enumerate(spec.aliases)
        ]
    if any(route.basic_auth for route in spec.routes):
        changes["routes"] = [_resolve_route_secret(state, namespace, i, route) for i, route in enumerate(spec.routes)]
    service = _resolve_in_namespace(state, namespace, "service", spec.service or strip_namespace(spec.name), "services")
    if service != (spec.service or spec.name):
        changes["service"] = service
    return replace(spec, **changes) if changes else spec


def _resolve_port_service(state: State, namespace: str, number: int, port: Port) -> Port:
    if port.service is None:
        return port
    return replace(
        port, service=_resolve_in_namespace(state, namespace, f"ports[{number}].service", port.service, "services")
    )


def _resolve_route_secret(state: State, namespace: str, number: int, route: HttpRoute) -> HttpRoute:
    if route.basic_auth is None:
        return route
    place = f"routes[{number}].basic_auth"
    return replace(route, basic_auth=_resolve_in_namespace(state, namespace, place, route.basic_auth, "secrets"))


def _map_spec_references[W: WorkloadSpec](
    spec: W, *, volume: Change, app: Change, service: Change, data: secret_and_config_usage.RenameCallback
) -> W:
    changes: dict[str, Any] = {}
    if spec.all_volume_mounts:
        spec = spec.map_volume_mounts(lambda mount: replace(mount, name=volume(mount.name)))
    if spec.service_affinity:
        changes["service_affinity"] = map_affinity_values(spec.service_affinity, {"app": app, "service": service})
    if isinstance(spec, AppSpec | JobSpec) and spec.depends_on:
        changes["depends_on"] = [replace(one, app=app(one.app)) for one in spec.depends_on]
    return secret_and_config_usage.rename_secrets_and_configs(replace(spec, **changes) if changes else spec, data)


def _resolve_new_workload(draft: Draft, command: commands.DeployApp | commands.CreateJob) -> commands.AnyCommand:
    spec = command.spec
    return replace(
        command,
        spec=_resolve_spec_references(
            draft, spec, **_resolve_new_name(draft.state, spec.name, spec.namespace, *WORKLOADS)
        ),
    )


def _resolve_job_update(draft: Draft, command: commands.UpdateJob) -> commands.AnyCommand:
    return replace(command, spec=_resolve_spec_references(draft, command.spec))


def _resolve_deployment_spec(draft: Draft, command: commands.CreateDeployment) -> commands.AnyCommand:
    spec = command.change.spec
    if spec is None:
        return command
    return replace(
        command, change=replace(command.change, spec=_resolve_spec_references(draft, spec, name=command.app))
    )


def _resolve_new_volume(draft: Draft, command: commands.CreateVolume) -> commands.AnyCommand:
    volume = command.volume
    return replace(
        command, volume=replace(volume, **_resolve_new_name(draft.state, volume.name, volume.namespace, "volumes"))
    )


def _resolve_new_backup_schedule(draft: Draft, command: commands.CreateBackupSchedule) -> commands.AnyCommand:
    """Resolve a new backup schedule's name in its volume's namespace. The handler refuses a missing volume."""
    spec, state = command.spec, draft.state
    namespace = make_namespace_lookup(state, "volumes")(spec.volume)
    if namespace is None:
        return command
    return replace(
        command, spec=replace(spec, name=_resolve_in_namespace(state, namespace, "name", spec.name, "backup_schedules"))
    )


def _resolve_schedule_update(draft: Draft, command: commands.UpdateBackupSchedule) -> commands.AnyCommand:
    """Resolve an updated backup schedule's volume, which must be in the schedule's namespace."""
    spec, state = command.spec, draft.state
    namespace = make_namespace_lookup(state, "backup_schedules")(spec.name)
    if namespace is None:
        return command
    return replace(
        command, spec=replace(spec, volume=_resolve_in_namespace(state, namespace, "volume", spec.volume, "volumes"))
    )


def _resolve_new_service(draft: Draft, command: commands.CreateService) -> commands.AnyCommand:
    named = _resolve_new_name(draft.state, command.name, command.namespace, "services")
    return replace(command, **named, weights=_resolve_weighted_app_names(draft, named["namespace"], command.weights))


def _resolve_service_update(draft: Draft, command: commands.UpdateService) -> commands.AnyCommand:
    namespace = make_namespace_lookup(draft.state, "services")(command.name) or DEFAULT
    return replace(command, weights=_resolve_weighted_app_names(draft, namespace, command.weights))


def _resolve_generic_new_row(draft: Draft, command: CreateRow[Any]) -> commands.AnyCommand:
    table, row = find_command_table(type(command)), command.row
    if table.name in NAMED_TABLES:
        row = replace(row, **_resolve_new_name(draft.state, row.name, row.namespace, table.name))
    return cast("commands.AnyCommand", replace(command, row=row))


def _resolve_new_named_row(
    draft: Draft, command: commands.CreateSecret | commands.CreateConfigFile | commands.CreateCertificate
) -> commands.AnyCommand:
    row = command.row
    return replace(
        command, row=replace(row, **_resolve_new_name(draft.state, row.name, row.namespace, TABLE_OF[type(row)].name))
    )


def _resolve_weighted_app_names(
    draft: Draft, namespace: str, weights: Mapping[str, int] | None
) -> dict[str, int] | None:
    if weights is None:
        return None
    return {
        _resolve_in_namespace(draft.state, namespace, f"weights.{app}", app, "apps"): weight
        for app, weight in weights.items()
    }


_RESOLVERS: Mapping[type[commands.Command], Callable[[Draft, Any], commands.AnyCommand]] = {
    commands.DeployApp: _resolve_new_workload,
    commands.CreateJob: _resolve_new_workload,
    commands.UpdateJob: _resolve_job_update,
    commands.CreateDeployment: _resolve_deployment_spec,
    commands.CreateVolume: _resolve_new_volume,
    commands.CreateBackupSchedule: _resolve_new_backup_schedule,
    commands.UpdateBackupSchedule: _resolve_schedule_update,
    commands.CreateService: _resolve_new_service,
    commands.UpdateService: _resolve_service_update,
    commands.CreateSecret: _resolve_new_named_row,
    commands.CreateConfigFile: _resolve_new_named_row,
    commands.CreateCertificate: _resolve_new_named_row,
}
"""The resolver for each command that names new rows or holds specs with references.

`CreateRow` commands are resolved generically. All other commands already contain keys.
"""


def to_user_facing_spec[W: WorkloadSpec](state: State, spec: W, *, pins: bool = False) -> W:
    """Return a stored `spec` as a user would write it, with keys turned back into names. Inverts `resolve_names`.

    If `pins` is true, keep the secret and config versions that the cluster chose, so that a rollback can return to
    them. A job always keeps them: it has versions only from a rollback, which would otherwise look fixed by a user.
    """
    namespace = spec.namespace

    def written(table: str) -> Change:
        return lambda key: make_shortest_reference(make_namespace_lookup(state, table), namespace, key)

    shown = _map_spec_references(
        spec,
        volume=strip_namespace,
        app=written("apps"),
        service=written("services"),
        data=lambda table, name, path: strip_namespace(name),
    )
    if not pins and (isinstance(spec, AppSpec) or state.feature_level < JOB_MOUNT_PINS):
        shown = secret_and_config_usage.transform_secret_and_config_mounts(
            shown, lambda _, mount: replace(mount, pinned=0, skipped=0)
        )
    shown = shown if strip_namespace(spec.name) == spec.name else replace(shown, name=strip_namespace(spec.name))
    if isinstance(shown, AppSpec) and shown.service is not None:
        shown = replace(shown, service=strip_namespace(shown.service))
    if isinstance(shown, AppSpec) and shown.aliases:
        shown = replace(shown, aliases=list(map(strip_namespace, shown.aliases)))
    if isinstance(shown, AppSpec) and any(port.service for port in shown.ports):
        ports = [replace(port, service=strip_namespace(port.service)) if port.service else port for port in shown.ports]
        shown = replace(shown, ports=ports)
    if isinstance(shown, AppSpec) and any(route.basic_auth for route in shown.routes):
        routes = [
            replace(one, basic_auth=strip_namespace(one.basic_auth)) if one.basic_auth else one for one in shown.routes
        ]
        shown = replace(shown, routes=routes)
    return shown
