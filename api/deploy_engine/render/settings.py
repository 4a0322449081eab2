"""Applies a stack's per-service settings to its specs, regardless of the file format that they came from."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_password_mount
from api.deploy_engine.model.desired_state import OWNER_LABELS, ComposeContent, DeployNote, DesiredObjects
from api.deploy_engine.model.route_guards import find_serving_route, format_route, inherit_guards, list_missing_guards
from api.deploy_engine.model.secret_substitution import (
    derive_secret_name,
    make_secret_variable_mount,
    map_secret_references,
)
from api.deploy_engine.render.database_passwords import can_add_dependency
from api.deploy_engine.render.service_extensions import extend_service, list_missing_mounts
from api.specs.image_digest_pinning import ResolvedDigests
from consensus.model.app_spec import STACK_LABEL, AppSpec, Port
from consensus.model.database import POSTGRES_IMAGES
from consensus.model.database_connections import make_url
from consensus.model.database_variables import expand_variable_references
from consensus.model.dependency import Dependency
from consensus.model.http_route import HttpRoute
from consensus.model.image import repository
from consensus.model.image_pin import digests_by_image
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount
from consensus.model.secret_references import REFERENCE
from consensus.model.spec_merge import make_env_mount_key
from consensus.model.spec_patch import PatchEntry, apply_patch, format_dotted_path, list_overridden_paths
from consensus.model.stack_rendering import Unapplied
from consensus.model.stack_settings import (
    AddedDatabase,
    DatabaseConnectionRecord,
    OverriddenFileValues,
    ServiceSettings,
    StackSettings,
)
from consensus.model.volume import Volume

_PLAIN_NAME = re.compile(r"[\w.-]+")
_SERVER_IMAGES = re.compile(f"{POSTGRES_IMAGES.pattern}|mysql|mariadb|redis|valkey|mongo(db)?|memcached")


class ServiceSettingsApplier:
    """A mutable copy of the specs in `wanted`, to which `settings` are applied step by step.

    When a setting overrides a value from the stack's files, the original value is recorded in `hidden`. `keeps_hidden`
    says whether `settings` already has that record from earlier steps.
    """

    def __init__(
        self, stack: str, wanted: DesiredObjects, settings: StackSettings, *, keeps_hidden: bool = False
    ) -> None:
        self.specs: dict[str, AppSpec | JobSpec] = {**wanted.apps, **wanted.jobs}
        self.hidden = dict(settings.hidden) if keeps_hidden else {}
        self.notes: list[DeployNote] = []
        self.unused: list[DeployNote] = []
        self.references: set[str] = set()
        """The secret references that `apply_variables_and_sizing` has taken from stack variables."""
        self._stack, self._wanted, self._settings = stack, wanted, settings
        self._secrets, self._volumes, self._unsized = dict(wanted.secrets), dict(wanted.volumes), set(wanted.unsized)
        self._removed_routes: list[HttpRoute] = []
        self._owners = self._map_sidecar_owners()

    def _map_sidecar_owners(self) -> dict[str, str]:
        """Map each sidecar to its main service. A service that shares another's network is that service's sidecar."""
        return {side.name: name for name, spec in self.specs.items() for side in spec.sidecars}

    @property
    def apps(self) -> dict[str, AppSpec]:
        return {name: spec for name, spec in self.specs.items() if isinstance(spec, AppSpec)}

    @property
    def settings(self) -> StackSettings:
        """The settings, with the record of the file values that they have overridden so far."""
        return replace(self._settings, hidden=self.hidden).without_empty_entries()

    @cached_property
    def _stack_variables(self) -> dict[str, str]:
        return self._settings.interpolation_variables

    def has_service(self, name: str) -> bool:
        return name in self.specs or name in self._owners

    def to_desired_objects(self) -> DesiredObjects:
        """Return the resulting objects, including `settings`."""
        return replace(
            self._wanted,
            apps=self.apps,
            jobs={name: spec for name, spec in self.specs.items() if isinstance(spec, JobSpec)},
            secrets=self._secrets,
            volumes=self._volumes,
            unsized=frozenset(self._unsized),
            notes=(*self._wanted.notes, *self.notes),
            settings=self.settings,
        )

    def add_services(self, labels: Mapping[str, str]) -> None:
        """Create the services that the settings add with their own specs, and their volumes."""
        # An added service that names a built image runs the same build as the source's service.
        digests = {
            tag: found for spec in self.specs.values() for tag, found in digests_by_image(spec).items() if found.digest
        }
        for name, each in sorted(self._settings.services.items()):
            if each.spec is not None:
                self._add_service(
                    name, ResolvedDigests({} if each.database else digests, []).pin_spec(each.spec), labels
                )

    def _add_service(self, name: str, spec: AppSpec, labels: Mapping[str, str]) -> None:
        if isinstance(own := self.specs.get(name), AppSpec):
            self._warn_of_overridden_file_value(name, "the added service")
            # Keep the files' routes, because they may have access guards.
            known = {port.container_port for port in spec.ports}
            spec = replace(spec, routes=own.routes, ports=[*spec.ports, *map(Port, sorted(own.routed_ports - known))])
        labels = {**spec.labels, **labels, STACK_LABEL: self._stack}
        self.specs[name] = replace(spec, name=name, namespace=self._stack, labels=labels)
        self._unsized.discard(name)
        self._add_volumes(each.name for each in spec.all_volume_mounts)

    def _add_volumes(self, names: Iterable[str]) -> None:
        for volume in filter(_PLAIN_NAME.fullmatch, names):
            if volume not in self._volumes and volume not in self._wanted.external:
                self._volumes[volume] = Volume(
                    name=volume, namespace=self._stack, labels={STACK_LABEL: self._stack}, created_at_s=0.0
                )

    def apply_field_patches(self, *, is_whole: bool) -> None:
        """Apply the field patches.

        For a whole stack, also create the services that extend others, and warn about unused settings.
        """
        mounted = {each.name for spec in self.specs.values() for each in spec.all_volume_mounts}
        services = sorted(self._settings.services.items())
        for name, each in services:
            if each.patch and not each.extends and self.has_service(name):
                self._patch_service(name, each.patch)
        for name, each in services if is_whole else ():
            if each.extends in self.specs:
                if name in self.specs:
                    self._warn_of_overridden_file_value(name, "the added service")
                self.specs[name] = extend_service(name, self.specs[each.extends], each)
                self._unsized |= set() if each.has_schedule else {name}
                self._patch_service(name, each.patch)
                missing = list_missing_mounts(self.specs[name], self.specs[each.extends], each)
                self.notes += (DeployNote(name, mount.message) for mount in missing)
        mounts = (each for spec in self.specs.values() for each in spec.all_volume_mounts if not each.per_replica)
        self._add_volumes(each.name for each in mounts if each.name not in mounted)
        if is_whole:
            self._warn_of_unused_settings({name for _, name in self._wanted.spared})

    def _patch_service(self, name: str, entries: Collection[PatchEntry]) -> None:
        before = self._get_container(name)
        after, unused = apply_patch(before, entries)
        if name in self.specs:
            owners = {key: text for key, text in before.labels.items() if key in OWNER_LABELS}
            after = replace(after, labels=after.labels | owners)
        if isinstance(before, AppSpec):
            self._removed_routes += (each for each in before.routes if each.key not in after.route_keys)
        self._replace_container(name, after)
        self._owners = self._map_sidecar_owners()
        if not self._settings.get_service(name).is_added_through_settings:
            for path in list_overridden_paths(before, entries):
                self._warn_of_overridden_file_value(name, f"the setting of {format_dotted_path(path)}")
        for path in unused:
            self.notes.append(
                DeployNote(name, f"the setting of {format_dotted_path(path)} is unused: the service has no such field")
            )

    def list_orphaned_settings(self) -> Iterator[Unapplied]:
        """Yield the settings that refer to a service that no longer exists: its extensions and its volume mounts.

        Yields nothing before the first deploy, when the services have yet to be created.
        """
        if not self.specs.keys() - self._settings.added_services:
            return
        mounted = {mount.name for spec in self.specs.values() for mount in spec.all_volume_mounts}
        for name, each in self._settings.services.items():
            if name in self.specs:
                continue
            if each.extends:
                yield Unapplied(kind="service", service=name, name=each.extends)
            elif not each.is_added_through_settings:
                volumes = {field.value["name"] for field in list_volume_mounts(each)}
                yield from (Unapplied(kind="volume", service=name, name=it) for it in sorted(volumes - mounted))

    def add_routes(self) -> None:
        """Add the routes from the settings.

        Each inherits the access guards of the route whose requests it takes over.
        """
        apps = self.apps
        given = {route.key: route for spec in apps.values() for route in spec.routes}
        saved = {name: each.routes for name, each in self._settings.services.items()}
        active = {route.key for name in saved.keys() & apps.keys() for route in saved[name]}
        # After a service was renamed, the files may serve its domain from another one.
        orphans = {route.key: route for name in sorted(saved.keys() - apps.keys()) for route in saved[name]}
        orphans |= {route.key: route for route in self._removed_routes}
        for name, spec in apps.items():
            routes, replaced = [], []
            for route in spec.routes:
                guarded = inherit_guards(route, find_serving_route(orphans, route))
                replaced += [route] if route.key in active or guarded != route else []
                routes += [] if route.key in active else [guarded]
            for route in saved.get(name, ()):
                other = find_serving_route(given, route)
                routes.append(inherit_guards(route, other))
                if missing := list_missing_guards(route, other):
                    self.notes.append(DeployNote(name, f"{format_route(route)} keeps its guards: {', '.join(missing)}"))
                if given.get(route.key, routes[-1]) != routes[-1]:
                    self._warn_of_overridden_file_value(name, f"the setting for {format_route(route)}")
            known = {port.container_port for port in spec.ports if port.protocol == "tcp"}
            ports = sorted({each.port for each in saved.get(name, ()) if isinstance(each.port, int)} - known)
            if ports and len(known) == 1:
                # Once there is a second port, each route must name its port.
                unnamed = {each.key: each for each in routes if each.port is None and each.redirect is None}
                replaced += [each for key, each in unnamed.items() if key not in active and each == given[key]]
                routes = [replace(each, port=min(known)) if each.key in unnamed else each for each in routes]
            if routes != spec.routes or ports:
                self.specs[name] = replace(spec, routes=routes, ports=[*spec.ports, *map(Port, ports)])
            self._record_overridden_file_values(name, routes=tuple(replaced), added_ports=tuple(ports))
        # Process shorter paths first, because longer ones inherit their guards.
        for route in sorted(orphans.values(), key=lambda each: len(each.path)):
            self._keep_orphan_route_guards(route)

    def _keep_orphan_route_guards(self, orphan: HttpRoute) -> None:
        """Keep the access guards of a saved route whose service is gone.

        This applies if a route with a shorter path would now serve its requests.
        """
        owners = {route.key: name for name, spec in self.apps.items() for route in spec.routes}
        serving = find_serving_route({route.key: route for spec in self.apps.values() for route in spec.routes}, orphan)
        if serving is None or serving.redirect is not None or not (missing := list_missing_guards(serving, orphan)):
            return
        spec = self.apps[owners[serving.key]]
        narrowed = replace(serving, domain=orphan.domain, path=orphan.path, exact=orphan.exact)
        guarded = inherit_guards(replace(narrowed, strip_path=False, strip_prefix=serving.stripped_prefix), orphan)
        self.specs[spec.name] = replace(
            spec, routes=[*(each for each in spec.routes if each.key != orphan.key), guarded]
        )
        self.notes.append(DeployNote(spec.name, f"{format_route(orphan)} keeps its guards: {', '.join(missing)}"))

    def list_unserved_domains(self) -> Iterator[Unapplied]:
        """Yield the domains in the settings that no service serves."""
        served = {route.key for spec in self.apps.values() for route in spec.routes}
        for name, each in self._settings.services.items():
            lost = (route for route in each.routes if route.key not in served)
            yield from (Unapplied(kind="domain", service=name, name=format_route(route)) for route in lost)

    def apply_variables_and_sizing(self, absent_databases: Collection[str]) -> None:
        """Add the variables, resource limits, replica counts and the URLs of existing add-on databases."""
        for name in filter(self.has_service, sorted(self._settings.services)):
            self._add_variables(name)
            self._apply_resource_limits(name)
            self._apply_replica_count(name)
        self._add_database_urls(absent_databases)
        for name in filter(self.has_service, self._settings.services):
            self._reapply_patch_removals(name)

    def _reapply_patch_removals(self, name: str) -> None:
        """Reapply a patch's removals to the values that rendering has added since. Routes are left to `add_routes`."""
        own = self._settings.services[name]
        saved = {("secrets", make_env_mount_key(key)) for key in own.variables}
        entries = (each for each in own.patch if each.path[1:] and each.path[0] != "routes" and each.path not in saved)
        if removals := [each for each in entries if each.value is None]:
            self._replace_container(name, apply_patch(self._get_container(name), removals)[0])

    def _add_variables(self, name: str) -> None:
        variables, container = self._settings.get_effective_settings(name).variables, self._get_container(name)
        variables = {
            key: replace(each, value=self._expand_stack_variables(each.value)) if each.expands else each
            for key, each in variables.items()
        }
        mounts = []
        for key, each in sorted(variables.items()):
            if each.is_secret and each.value:
                secret = _derive_variable_secret_name(name, key)
                self._secrets[secret] = ComposeContent(content=each.value, labels={STACK_LABEL: self._stack})
                mounts.append(DataMount(name=secret, env=key))
        env = {key: text for key, text in container.env.items() if key in variables}
        secrets, configs = (
            tuple(each for each in given if each.env in variables) for given in (container.secrets, container.configs)
        )
        self._record_overridden_file_values(name, env=env, secrets=secrets, configs=configs)
        differing = [key for key, text in env.items() if text != variables[key].value]
        for key in (*differing, *(each.env for each in (*secrets, *configs))):
            if key in self._settings.get_service(name).variables:
                self._warn_of_overridden_file_value(name, f"the setting of {key}")
        if variables:
            plain = {key: each.value for key, each in variables.items() if not (each.is_secret and each.value)}
            self._add_env_and_secrets(name, without_variables(container, variables), env=plain, secrets=mounts)

    def _expand_stack_variables(self, template: str) -> str:
        text = expand_variable_references(template, self._stack_variables)
        self.references.update(REFERENCE.findall(text))
        return text

    def _add_database_urls(self, absent: Collection[str]) -> None:
        for database, added in self._settings.databases.items():
            for name in () if database in absent else sorted(self._find_database_clients(added)):
                connections = self.hidden.get(name, OverriddenFileValues()).connections
                if added.variable in self._settings.get_effective_settings(name).variables:
                    self.notes.append(
                        DeployNote(name, f"the setting of {added.variable} overrides the URL of {database}")
                    )
                elif (own := self._settings.variables.get(added.variable)) is not None and own.overrides_database:
                    env = {added.variable: self._expand_stack_variables(f"${added.variable}")}
                    self._add_env_and_secrets(name, without_variables(self.specs[name], env), env=env, secrets=())
                elif other := next((key for key, each in connections.items() if each.variable == added.variable), ""):
                    message = f"{added.variable} cannot be the URL of both {other} and {database}"
                    advice = "choose another variable or other services with `hivemind database add`"
                    self.notes.append(DeployNote(name, f"{message}; {advice}", refused=True))
                else:
                    self._record_overridden_file_values(
                        name, connections={**connections, database: self._connect_to_database(name, database, added)}
                    )

    def _find_database_clients(self, added: AddedDatabase) -> set[str]:
        """Return the services that are clients of a database.

        These are the services listed for the database (by default, all that are not database servers), the services
        that extend them, and the migrations that they wait for.
        """
        others, found = self.specs.keys() - self._settings.databases.keys(), set[str]()
        if added.services is None:
            unvisited = [name for name in others if not _is_database_server(self.specs[name])]
        else:
            unvisited = list(added.services)
        while unvisited:
            if (name := unvisited.pop()) in others and name not in found:
                found.add(name)
                unvisited += (each.app for each in self.specs[name].depends_on if each.condition == "completed")
        return found | {name for name in others if self._settings.get_service(name).extends in found}

    def _connect_to_database(self, name: str, database: str, added: AddedDatabase) -> DatabaseConnectionRecord:
        spec, variable, password = self.specs[name], added.variable, make_password_mount(database)
        url = make_url(database, added.engine)
        connection = DatabaseConnectionRecord(
            variable=variable,
            adds_dependency=can_add_dependency(spec, database),
            text=None if spec.env.get(variable) == url else spec.env.get(variable),
            secrets=tuple(each for each in spec.secrets if each.env == variable),
            configs=tuple(each for each in spec.configs if each.env == variable),
        )
        if connection.text and connection.text == self._stack_variables.get(variable):
            # `warn_of_database_url_conflicts` has the advice.
            self.notes.append(
                DeployNote(name, f"gets the URL of database {database}, not the stack variable {variable}")
            )
        elif connection.text or connection.secrets or connection.configs:
            self.notes.append(DeployNote(name, f"the URL of database {database} overrides {variable} in the files"))
        if connection.adds_dependency:
            spec = replace(spec, depends_on=[*spec.depends_on, Dependency(app=database)])
        self._add_env_and_secrets(
            name, without_variables(spec, (variable, password.env or "")), env={variable: url}, secrets=[password]
        )
        return connection

    def _apply_resource_limits(self, name: str) -> None:
        amounts, container = self._settings.get_effective_settings(name).resources, self._get_container(name)
        given = {key: getattr(container.resources, key) for key in amounts}
        self._record_overridden_file_values(name, resources=given)
        own = self._settings.get_service(name).resources
        for key in (key for key in own if given[key] and given[key] != own[key]):
            self._warn_of_overridden_file_value(name, f"the setting of {key}")
        self._replace_container(name, replace(container, resources=replace(container.resources, **amounts)))

    def _apply_replica_count(self, name: str) -> None:
        replicas, spec = self._settings.get_service(name).replicas, self.specs.get(name)
        if replicas is None:
            return
        if not isinstance(spec, AppSpec) or spec.is_global or spec.autoscale is not None:
            self.notes.append(
                DeployNote(name, "the setting of replicas is unused: the service has no fixed number of them")
            )
        else:
            if name not in self._unsized and spec.replicas != replicas:
                self._warn_of_overridden_file_value(name, "the setting of replicas")
            self._record_overridden_file_values(name, replicas=spec.replicas)
            self._unsized.discard(name)
            self.specs[name] = replace(spec, replicas=replicas)

    def _warn_of_unused_settings(self, spared: Collection[str]) -> None:
        for name, each in sorted(self._settings.services.items()):
            if not self.has_service(name) and name not in spared:
                names = ", ".join(describe_settings(each))
                unused = f"the stack has no such service, so its settings are unused: {names}"
                orphan = f"it does not run, because the stack has no service {each.extends}, which it extends"
                self.unused.append(DeployNote(name, orphan if each.extends else unused))
                self.notes.append(self.unused[-1])
            for client in each.database.services or () if each.database else ():
                if client not in self.specs and client not in spared:
                    self.notes.append(
                        DeployNote(name, f"its service {client} is gone; `hivemind database add` chooses others")
                    )

    def _get_container(self, name: str) -> Any:
        if name in self.specs:
            return self.specs[name]
        return next(side for side in self.specs[self._owners[name]].sidecars if side.name == name)

    def _replace_container(self, name: str, container: Any) -> None:
        if name in self.specs:
            self.specs[name] = container
            return
        owner = self.specs[self._owners[name]]
        sidecars = [container if side.name == name else side for side in owner.sidecars]
        self.specs[self._owners[name]] = replace(owner, sidecars=sidecars)

    def _add_env_and_secrets(
        self, name: str, container: Any, *, env: Mapping[str, str], secrets: Collection[DataMount]
    ) -> None:
        self._replace_container(
            name, replace(container, env={**container.env, **env}, secrets=[*container.secrets, *secrets])
        )

    def _record_overridden_file_values(self, name: str, **values: Any) -> None:
        self.hidden[name] = replace(self.hidden.get(name, OverriddenFileValues()), **values)

    def _warn_of_overridden_file_value(self, name: str, what: str) -> None:
        self.notes.append(DeployNote(name, f"{what} overrides the value in the files"))


def _is_database_server(spec: AppSpec | JobSpec) -> bool:
    return isinstance(spec, AppSpec) and bool(_SERVER_IMAGES.fullmatch(repository(spec.image).rpartition("/")[2]))


def without_variables(container: Any, names: Collection[str]) -> Any:
    return replace(
        container,
        env={key: text for key, text in container.env.items() if key not in names},
        secrets=[each for each in container.secrets if each.env not in names],
        configs=[each for each in container.configs if each.env not in names],
    )


def map_generated_secrets(settings: StackSettings) -> dict[str, str]:
    """Return the values of the secrets that rendering may generate from `settings`, by secret name."""
    secrets = {
        make_secret_variable_mount(name).name: value
        for name, value in map_secret_references(settings.secret_variables).items()
    }
    for service in settings.services:
        secrets |= {
            _derive_variable_secret_name(service, key): each.value
            for key, each in settings.get_effective_settings(service).variables.items()
            if each.is_secret and each.value
        }
    return secrets


def _derive_variable_secret_name(service: str, variable: str) -> str:
    return derive_secret_name("setting", f"{service}.{variable}")


def describe_settings(settings: ServiceSettings) -> Iterator[str]:
    yield from (f"domain {format_route(route)}" for route in settings.routes)
    yield from (f"variable {name}" for name in settings.variables)
    yield from settings.resources
    yield from ["replicas"] * (settings.replicas is not None)
    yield from (format_dotted_path(each.path) for each in settings.patch)


def list_volume_mounts(settings: ServiceSettings) -> list[PatchEntry]:
    return [each for each in settings.patch if each.path[0] == "volumes" and each.value is not None]
