"""API views of a stack's settings (variables, routes and service fields), and where each was defined."""

from collections.abc import Iterator, Mapping
from typing import Any, Literal

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_data_volume_name, make_password_mount
from api.deploy_engine.model.desired_state import DesiredObjects
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import GENERATED_MARKER, has_build_settings
from api.stacks.source.secret_variables import parse_stored_dot_env
from api.stacks.source.stored_files import load_files, omit_stack_variables
from api.stacks.source.stored_variables import list_secret_variables
from consensus.model.app_spec import AppSpec
from consensus.model.catalog_source import TEMPLATE_SECRET
from consensus.model.database_connections import format_password_reference
from consensus.model.database_variables import FALLBACK_PREFIX, list_referenced_variables
from consensus.model.http_route import HttpRoute
from consensus.model.secret_references import MIN_SECRET_LENGTH, PREFIX, REFERENCE
from consensus.model.side_container import SideContainer
from consensus.model.spec_patch import format_dotted_path
from consensus.model.stack_build_settings import StackBuild
from consensus.model.stack_settings import Amount, Engine, OverriddenFileValues, StackSettings, Variable
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_row_by_name
lazy from api.formats.compose.loader.source_files import find_variable_names
lazy from api.stacks.source.rendered_specs import collect_deployed_objects, load_settings_and_rendering

Source = Literal["setting", "files", "template", "secret", "manual", "database", "extends"]


class StackVariable(Struct, frozen=True, kw_only=True):
    """A variable of a stack or of one of its services.

    Attributes:
        service: the service; null for a stack variable, which is substituted for ``${NAME}`` in the files.
        value: the value; null if it is secret.
        source: where the value comes from. `secret` is a secret that the git settings refer to. `manual` is a direct
            change, which the next deploy of the files reverts. `database` is an added database's URL, a part of that
            URL, or a variable of its server. `extends` is inherited from the service that this one extends.
        overrides: whether the setting overrides a value in the files.
        unused: whether its service no longer exists, or the files do not use it.
        expand, override_database: the options with which the variable was set.
        build: whether builds receive it as a build secret.
    """

    name: str
    service: str | None = None
    value: str | None
    secret: bool
    source: Source
    overrides: bool = False
    unused: bool = False
    expand: bool = False
    override_database: bool = False
    build: bool = False


class StackRoute(Struct, frozen=True, kw_only=True):
    """A route of a service. `source` and `unused` mean the same as in `StackVariable`."""

    service: str
    route: HttpRoute
    source: Source
    unused: bool = False


class StackFieldSetting(Struct, frozen=True):
    """A service field that is saved as a setting.

    Attributes:
        field: the field's name as `unset` accepts it, such as ``health_check`` or ``volumes./app/uploads``.
        value: the saved value; null if the setting removes the value from the files.
    """

    field: str
    value: Any


class StackServiceSettings(Struct, frozen=True, kw_only=True):
    """A service's settings other than its variables and routes.

    Attributes:
        replicas: the saved replica count; null if the count comes from the files.
        resources: the resource limits and reservations that settings override.
        spec: the spec of a service that a setting added; null for a service in the files, and for one that `extends`
            another.
        fields: the saved fields other than variables, routes, limits and replicas.
    """

    name: str
    replicas: int | None
    resources: dict[str, Amount]
    spec: dict[str, Any] | None
    unused: bool
    extends: str | None = None
    fields: list[StackFieldSetting] = []


class StackDatabase(Struct, frozen=True, kw_only=True):
    """A database that was added to the stack through its settings.

    Attributes:
        services: the services that receive the database's URL in `variable`.
        password_secret: the name of the secret that holds its password.
    """

    name: str
    engine: Engine
    variable: str
    services: list[str]
    volume: str
    password_secret: str


class StackSettingsAnswer(Struct, frozen=True, kw_only=True):
    """The variables and routes of a stack, whatever their source, and its other settings.

    Attributes:
        is_generated: whether the stack was deployed without a compose file, so that `build` applies.
        is_build_pending: whether the build settings have changed since the last deploy of the files.
    """

    name: str
    variables: list[StackVariable]
    routes: list[StackRoute]
    services: list[StackServiceSettings]
    databases: list[StackDatabase]
    build: StackBuild = StackBuild()
    is_generated: bool = False
    is_build_pending: bool = False


async def describe_settings(call: Call, stack: str) -> StackSettingsAnswer:
    """Return the API view of a stack's settings. Raises ApiError."""
    (settings, rendering), files = await load_settings_and_rendering(call, stack), await load_files(call, stack)
    files = files and omit_stack_variables(files, rendering.source)
    state, deployed = call.state, rendering.apps
    hidden = {value for _, value in list_secret_variables(call, stack) if len(value) >= MIN_SECRET_LENGTH}
    origin: Source = "files" if find_row_by_name(state, "secrets", stack, TEMPLATE_SECRET) is None else "template"

    def describe() -> StackSettingsAnswer:
        running = collect_deployed_objects(state, stack)
        variables = _describe_stack_variables(settings, files, origin, hidden)
        return StackSettingsAnswer(
            name=stack,
            variables=[
                *(replace(variables[name], build=name in settings.build.secrets) for name in sorted(variables)),
                *_describe_service_variables(settings, running, deployed, origin),
            ],
            build=settings.build,
            is_generated=files is not None and files.file.startswith(GENERATED_MARKER),
            is_build_pending=files is not None and not has_build_settings(files.file, settings.build),
            routes=list(_describe_routes(settings, running, deployed, origin)),
            services=[
                StackServiceSettings(
                    name=name,
                    replicas=each.replicas,
                    resources=each.resources,
                    spec=msgspec.to_builtins(each.spec),
                    unused=not running.has_service(name),
                    extends=each.extends or None,
                    fields=[StackFieldSetting(format_dotted_path(one.path), one.value) for one in each.patch],
                )
                for name, each in sorted(settings.services.items())
            ],
            databases=[
                StackDatabase(
                    name=name,
                    engine=each.engine,
                    variable=each.variable,
                    services=sorted(one.name for one in running.workloads if _is_client(settings, one, name)),
                    volume=make_data_volume_name(name),
                    password_secret=make_password_mount(name).name,
                )
                for name, each in settings.databases.items()
            ],
        )

    return await trio.to_thread.run_sync(describe)


def _describe_stack_variables(
    settings: StackSettings, files: ComposeFiles | None, origin: Source, hidden: set[str]
) -> dict[str, StackVariable]:
    given, used = {}, None
    if files is not None:
        given = parse_stored_dot_env(files)
        texts = [files.file, files.variables, *(each.content for each in files.files.values())]
        if not any("env_file" in text and ".env" in text for text in texts):
            used = {name for text in texts for name in find_variable_names(text)} | {"COMPOSE_PROFILES", "COMPOSE_FILE"}
    found = {}
    for key, text in settings.database_variables.items():
        name, is_secret = key.removeprefix(FALLBACK_PREFIX), bool(REFERENCE.search(text))
        found[name] = StackVariable(name=name, value=None if is_secret else text, secret=is_secret, source="database")
    for name, text in (given | (files.environment if files else {})).items():
        is_secret = bool(REFERENCE.search(text)) or any(value in text for value in hidden)
        found[name] = StackVariable(name=name, value=None if is_secret else text, secret=is_secret, source=origin)
    for name in settings.shared_variables:
        found[name] = StackVariable(name=name, value=None, secret=True, source="secret")
    scopes = (settings.variables, *(each.variables for each in settings.services.values()))
    named = {
        name
        for scope in scopes
        for each in scope.values()
        if each.expands
        for name in list_referenced_variables(each.value)
    }
    for name, each in settings.variables.items():
        is_unused = used is not None and name not in used and name not in named and not each.overrides_database
        found[name] = _describe_variable_setting(name, None, each, overrides=name in given, unused=is_unused)
    return found


def _is_client(settings: StackSettings, spec: WorkloadSpec, database: str) -> bool:
    """Return whether a service gets a database's URL, or an override that has the database's password."""
    url = spec.env.get(settings.databases[database].variable, "")
    return database in settings.get_database_connections(spec.name) or format_password_reference(database) in url


def _describe_variable_setting(
    name: str, service: str | None, each: Variable, *, overrides: bool, unused: bool
) -> StackVariable:
    return StackVariable(
        name=name,
        service=service,
        value=None if each.is_secret else each.value,
        secret=each.is_secret,
        source="secret" if each.secret else "setting",
        overrides=overrides,
        unused=unused,
        expand=each.expands,
        override_database=each.overrides_database,
    )


def _describe_service_variables(
    settings: StackSettings, running: DesiredObjects, deployed: Mapping[str, AppSpec | None], origin: Source
) -> Iterator[StackVariable]:
    containers: dict[str, SideContainer | WorkloadSpec] = {
        each.name: each for spec in running.workloads for each in spec.sidecars
    }
    containers.update((spec.name, spec) for spec in running.workloads)
    for service in sorted({*settings.services, *containers}):
        container = containers.get(service)
        own, hidden = settings.get_service(service), settings.hidden.get(service, OverriddenFileValues())
        source: Source = "database" if own.database else origin if own.spec is None else "setting"
        source = "extends" if own.extends else source
        urls = {each.variable: each for each in hidden.connections.values()}
        overridden = {name for name, each in settings.variables.items() if each.overrides_database}
        replaced = {*hidden.env, *(each.env for each in (*hidden.secrets, *hidden.configs))}
        found = {
            name: _describe_variable_setting(name, service, each, overrides=name in replaced, unused=container is None)
            for name, each in own.variables.items()
        }
        for mount in (*container.secrets, *container.configs) if container else ():
            if mount.env and mount.env not in found and not mount.env.startswith(PREFIX):
                found[mount.env] = StackVariable(
                    name=mount.env, service=service, value=None, secret=True, source=source
                )
        for name, text in container.env.items() if container else ():
            is_manual = (spec := deployed.get(service)) is not None and spec.env.get(name) != text
            if name not in found or (is_manual and text != own.variables[name].value):
                is_secret = bool(REFERENCE.search(text))
                found[name] = StackVariable(
                    name=name,
                    service=service,
                    value=None if is_secret else text,
                    secret=is_secret,
                    source="manual" if is_manual else "database" if name in urls or name in overridden else source,
                    overrides=name in urls and bool(urls[name].text or urls[name].secrets or urls[name].configs),
                )
        yield from (found[name] for name in sorted(found))


def _describe_routes(
    settings: StackSettings, running: DesiredObjects, deployed: Mapping[str, AppSpec | None], origin: Source
) -> Iterator[StackRoute]:
    for service in sorted({*settings.services, *running.apps}):
        saved = {route.key: route for route in settings.get_service(service).routes}
        app, spec = running.apps.get(service), deployed.get(service)
        for route in saved.values():
            yield StackRoute(service=service, route=route, source="setting", unused=app is None)
        for route in (route for route in app.routes if route.key not in saved) if app else ():
            is_manual = spec is not None and route.key not in spec.route_keys
            yield StackRoute(service=service, route=route, source="manual" if is_manual else origin)
