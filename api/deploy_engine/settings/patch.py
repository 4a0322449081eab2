"""The API request that changes a stack's settings, and the function that applies it to the stored settings."""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import OWNER_LABELS
from api.deploy_engine.model.route_guards import inherit_guards
from api.views.build_settings_update import BuildChange
from consensus.model.app_spec import AppSpec
from consensus.model.container_resources import Resources
from consensus.model.database_variables import MAX_NAMES, list_referenced_variables
from consensus.model.http_route import HttpRoute, selector_matches_route
from consensus.model.image_and_env_validation import env_problems
from consensus.model.namespace import Name
from consensus.model.secret_references import PREFIX
from consensus.model.spec_merge import Path, make_env_mount_key, make_route_key
from consensus.model.spec_patch import InvalidPatch, combine_patches, format_dotted_path, parse_patch
from consensus.model.stack_build_settings import VARIABLE_NAME
from consensus.model.stack_deploy import Timeout
from consensus.model.stack_settings import AddedDatabase, Amount, Engine, ServiceSettings, StackSettings, Variable

_STACK_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")
_DATABASE = re.compile(r"[a-z]([a-z0-9-]{0,38}[a-z0-9])?")


class VariableChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The new value of a variable. A plain string is shorthand for `value`.

    Attributes:
        secret: whether to store the value as a secret, which no response shows. By default, a secret variable stays
            secret.
        expand: whether each deploy replaces ``${NAME}`` in the value with a stack variable, or with a variable of an
            added database. ``$$`` then stands for a dollar sign.
        override_database: whether an added database's clients get this stack variable instead of the database's URL. By
            default, the current choice is kept.
    """

    value: str
    secret: bool | None = None
    expand: bool = False
    override_database: bool | None = None


VariableChanges = dict[str, str | VariableChange | None]


class DatabaseChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A database to add to a stack, with a generated password and a volume.

    If the database exists, omitted fields keep their values.

    Attributes:
        services: the services that get the connection URL and start after the database. Their migrations get the URL
            too. Null, the default, means all services except database servers, including services added later.
        variable: the environment variable for the URL. Defaults to ``DATABASE_URL``, or ``REDIS_URL`` for Redis.
        image: defaults to the cluster setting ``databases.ENGINE_image``.
        applies_password: makes an older server set its password from its secret at each start. This restarts the
            server.
    """

    engine: Engine
    services: tuple[Name, ...] | UnsetType | None = UNSET
    variable: str | None = None
    image: Annotated[str, Meta(min_length=1, max_length=512)] | None = None
    applies_password: bool = False


class SpecEdit(Struct, frozen=True, forbid_unknown_fields=True):
    """The whole spec of an app or job, before and after a user has edited it."""

    before: dict[str, Any]
    after: dict[str, Any]


class ServiceChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Changes to the settings of one service. Null removes a setting, so that the value in the files applies again.

    Attributes:
        variables: environment variables for the service's containers.
        routes: each route replaces the one with the same domain and path. It keeps the access restrictions that the
            files set, and those that the route had if it moves from another service.
        remove_routes: routes to remove, as ``DOMAIN/PATH``, or as ``DOMAIN`` for all of a domain's paths.
        resources: `cpu`, `memory`, `cpu_limit` and `memory_limit`, as in an app.
        patch: a merge patch for any fields of the service's spec. Maps, mounts, ports, routes, dependencies and
            sidecars are merged by entry; other fields are replaced. Here, null removes the value that the files set.
        edit: an alternative to `patch` that saves the difference between two specs.
        unset: the settings to remove, such as ``health_check``, ``volumes`` or ``volumes./app/uploads``.
        extends: the name of another service. Adds this service as a worker with that service's image, variables and
            databases. With a `schedule` in `patch`, it becomes a cron job.
        spec: adds the service to the stack, or replaces an added service. Null deletes an added service, but keeps its
            volumes.
        database: an alternative to `spec` that adds the service as a database. A deleted database that is added again
            gets its old data back.
    """

    __schema_name__ = "api.deploy_engine.settings_patch.ServiceChange"

    variables: VariableChanges = {}
    routes: list[HttpRoute] = []
    remove_routes: list[str] = []
    resources: dict[str, Amount | None] = {}
    replicas: Annotated[int, Meta(ge=0)] | UnsetType | None = UNSET
    spec: AppSpec | UnsetType | None = UNSET
    database: DatabaseChange | None = None
    patch: dict[str, Any] = {}
    edit: SpecEdit | None = None
    unset: list[str] = []
    extends: Name | None = None

    @property
    def has_field_settings(self) -> bool:
        return bool(self.patch or self.extends)

    def list_patched_field_paths(self) -> Iterator[Path]:
        """Yield the paths of the spec fields that the change sets, excluding those that it unsets."""
        for key in self.variables:
            yield from (("env", key), ("secrets", make_env_mount_key(key)), ("configs", make_env_mount_key(key)))
        yield from (("routes", make_route_key(route)) for route in self.routes)
        yield from (("resources", key) for key in self.resources)
        yield from [("replicas",)] * (self.replicas is not UNSET)
        yield from (each.path for each in parse_patch(self.patch))

    def removes_route(self, route: HttpRoute) -> bool:
        return any(selector_matches_route(text, route.domain, route.path) for text in self.remove_routes)


class StackSettingsChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Changes to the settings of a stack. Settings that are not mentioned stay unchanged.

    Attributes:
        variables: values for ``${NAME}`` in the stack's files, which also take the place of ``.env``. Null removes a
            variable.
        services: the changes for each service, by name.
        build: the build settings of a project without a compose file. They take effect with the next build.
        dry_run: whether to return the changes without making them.
        timeout: the same as for a deploy.
    """

    variables: VariableChanges = {}
    services: dict[Name, ServiceChange] = {}
    build: BuildChange = BuildChange()
    dry_run: bool = False
    timeout: Timeout | None = None

    @property
    def needs_deploy(self) -> bool:
        """Whether the change affects running services, and not only the next build."""
        return bool(self.variables) or any(each != ServiceChange() for each in self.services.values())

    @property
    def changes_nothing(self) -> bool:
        return not (self.needs_deploy or self.build.list_changed_fields())

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the errors that the types cannot catch, as pairs of field path and message."""
        if self.changes_nothing:
            yield "variables", "expected at least one change here, in `services` or in `build`"
        yield from _list_variable_problems(self.variables)
        for name, given in self.variables.items():
            is_secret = isinstance(given, VariableChange) and given.secret
            if given is not None and not (VARIABLE_NAME if is_secret else _STACK_VARIABLE).fullmatch(name):
                yield "variables", f"expected names of letters, digits and underscores, got {name[:80]!r}"
        for name, change in self.services.items():
            yield from (
                (f"services.{name}.{field}", text) for field, text in _list_service_change_problems(name, change)
            )


def _list_service_change_problems(name: str, change: ServiceChange) -> Iterator[tuple[str, str]]:
    yield from _list_variable_problems(change.variables)
    if any(
        isinstance(each, VariableChange) and each.override_database is not None for each in change.variables.values()
    ):
        yield "variables", "expected no `override_database`: a service's variable always replaces a database's URL"
    for i, route in enumerate(change.routes):
        yield from ((f"routes[{i}].{field}", text) for field, text in route.problems())
    if unknown := sorted(change.resources.keys() - set(Resources.__struct_fields__)):
        yield "resources", f"expected cpu, memory, cpu_limit or memory_limit, got {unknown[0][:80]!r}"
    else:
        try:
            given = msgspec.convert(
                {key: each for key, each in change.resources.items() if each is not None}, Resources
            )
        except msgspec.ValidationError as error:
            yield "resources", str(error)
        else:
            yield from ((f"resources.{field}", text) for field, text in given.problems())
    if isinstance(change.spec, AppSpec) and change.spec.name != name:
        yield "spec.name", f"expected {name!r}, got {change.spec.name!r}"
    yield from _list_patch_and_extends_problems(name, change)
    if change.database is not None:
        if change.spec is not UNSET:
            yield "database", "expected either this or `spec`"
        if not _DATABASE.fullmatch(name):
            yield "database", "expected a name of at most 40 lowercase letters, digits and dashes, as it is a host name"
        variable = change.database.variable
        if variable is not None and (not VARIABLE_NAME.fullmatch(variable) or variable.startswith(PREFIX)):
            yield "database.variable", f"expected a name such as DATABASE_URL, got {variable[:80]!r}"


def _list_patch_and_extends_problems(name: str, change: ServiceChange) -> Iterator[tuple[str, str]]:
    if change.edit is not None and change.patch:
        yield "edit", "expected either this or `patch`"
    if change.extends is not None and (change.spec is not UNSET or change.database is not None):
        yield "extends", "expected none with `spec` or `database`"
    if change.extends == name:
        yield "extends", "expected another service"
    try:
        entries = parse_patch(change.patch)
    except InvalidPatch as error:
        yield f"patch.{format_dotted_path(error.path)}", str(error)
        return
    for each in entries:
        if each.path[0] == "labels" and each.path[-1] in OWNER_LABELS:
            yield f"patch.{format_dotted_path(each.path)}", "expected another label: this one belongs to the cluster"


def _list_variable_problems(changes: VariableChanges) -> Iterator[tuple[str, str]]:
    yield from env_problems("variables", _map_variable_values(changes))
    for name, given in changes.items():
        names = (
            list(list_referenced_variables(given.value)) if isinstance(given, VariableChange) and given.expand else []
        )
        if "" in names or len(names) > MAX_NAMES:
            yield f"variables.{name[:80]}", f"expected at most {MAX_NAMES} of ${{NAME}}, and $$ for a dollar sign"


def _map_variable_values(changes: VariableChanges) -> dict[str, str]:
    return {name: each.value if isinstance(each, VariableChange) else each or "" for name, each in changes.items()}


def patch_settings(settings: StackSettings, body: StackSettingsChange) -> StackSettings:
    # A domain and path belong to one service.
    taken = {route.key for change in body.services.values() for route in _list_new_routes(change)}
    services = {
        name: replace(each, routes=tuple(route for route in each.routes if route.key not in taken))
        for name, each in settings.services.items()
    }
    for name, change in body.services.items():
        # Moving a domain to another service must not make it public.
        moved = {
            route.key: route for other, each in settings.services.items() if other != name for route in each.routes
        }
        guarded = replace(change, routes=[inherit_guards(route, moved.get(route.key)) for route in change.routes])
        services[name] = _patch_service(services.get(name, ServiceSettings()), guarded)
    variables = _patch_variables(settings.variables, body.variables, settings.shared_variables)
    changed = {f"secret_variables.{name}" for name in body.variables}
    unreadable = {field: error for field, error in settings.unreadable.items() if field not in changed}
    build = body.build.apply_to(settings.build)
    result = replace(settings, variables=variables, services=services, unreadable=unreadable, build=build)
    # Drop the build secrets whose variables are gone, so that a later variable with the same name does not reach builds
    # unnoticed.
    gone = settings.build_secrets.keys() - result.build_secrets.keys() - body.build.secrets.keys()
    return replace(
        result, build=BuildChange(secrets=dict.fromkeys(gone, False)).apply_to(build)
    ).without_empty_entries()


def _list_new_routes(change: ServiceChange) -> list[HttpRoute]:
    return [*(change.spec.routes if isinstance(change.spec, AppSpec) else ()), *change.routes]


def _patch_service(settings: ServiceSettings, change: ServiceChange) -> ServiceSettings:
    if change.spec is None:
        return ServiceSettings()
    routes = {route.key: route for route in settings.routes if not change.removes_route(route)}
    routes = {key: route for key, route in routes.items() if f"routes.{make_route_key(route)}" not in change.unset}
    # A new value replaces a stored removal.
    named = set(change.list_patched_field_paths())
    kept = (
        each for each in settings.patch if each.path not in named and format_dotted_path(each.path) not in change.unset
    )
    resources = {key: each for key, each in {**settings.resources, **change.resources}.items() if each is not None}
    return ServiceSettings(
        variables=_patch_variables(settings.variables, change.variables),
        routes=tuple((routes | {route.key: route for route in _list_new_routes(change)}).values()),
        resources=resources,
        replicas=settings.replicas if change.replicas is UNSET else change.replicas,
        spec=settings.spec if change.spec is UNSET else replace(change.spec, routes=[]),
        extends=change.extends or (settings.extends if change.spec is UNSET else ""),
        patch=combine_patches(kept, parse_patch(change.patch)),
        database=settings.database if change.database is None else _to_stored_database(change.database),
    )


def _to_stored_database(change: DatabaseChange) -> AddedDatabase:
    """Convert a database change to its stored form. `with_database_defaults` must have filled in the defaults."""
    assert change.variable is not None
    assert change.services is not UNSET
    return AddedDatabase(engine=change.engine, variable=change.variable, services=change.services)


def _patch_variables(
    variables: Mapping[str, Variable], changes: VariableChanges, shared: Collection[str] = ()
) -> dict[str, Variable]:
    """Return `variables` with `changes` applied. `shared` are the names in the stack's `variables_secret`."""
    result = dict(variables)
    for name, given in changes.items():
        if given is None:
            result.pop(name, None)
            continue
        change = VariableChange(value=given) if isinstance(given, str) else given
        was_secret = variables[name].is_secret if name in variables else name in shared
        # Otherwise a new value would move the clients back to the added database.
        has_overridden = name in variables and variables[name].overrides_database
        result[name] = Variable(
            change.value,
            was_secret if change.secret is None else change.secret,
            expands=change.expand,
            overrides_database=has_overridden if change.override_database is None else change.override_database,
        )
    return result


def describe_changed_settings(body: StackSettingsChange) -> Iterator[str]:
    """Yield descriptions of the changed settings, without their values, for the stack's history."""
    yield from (f"variable {name}" for name in body.variables)
    yield from ("build secrets" if name == "secrets" else name for name in body.build.list_changed_fields())
    for service, change in body.services.items():
        is_added = change.spec is not UNSET or change.extends is not None
        yield from [f"{'database' if change.database else 'service'} {service}"] * is_added
        yield from (f"variable {name} of {service}" for name in change.variables)
        yield from (f"domain {name}" for name in (*(each.domain for each in change.routes), *change.remove_routes))
        yield from (f"{name} of {service}" for name in change.resources)
        yield from [f"replicas of {service}"] * (change.replicas is not UNSET)
        yield from (f"{name.partition('.')[0]} of {service}" for name in (*change.patch, *change.unset))
