"""Computes the stack settings for a rollback: the target's settings, merged with current ones that must be kept.

A rollback must not lose data or expose a site, so it keeps the current databases, volumes, domains and access guards.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from api.deploy_engine.model.route_guards import format_route
from api.deploy_engine.render.settings import list_volume_mounts
from consensus.model.spec_patch import combine_patches, format_dotted_path
from consensus.model.stack_rendering import StoredSource, Unapplied
from consensus.model.stack_settings import ServiceSettings, StackSettings, Variable


def merge_rollback_settings(
    earlier: StackSettings,
    today: StackSettings,
    source: StoredSource,
    *,
    restores_added: bool,
    keep_secrets: bool = False,
) -> tuple[StackSettings, frozenset[str]]:
    """Return the settings for a rollback to `source`, and the names of added services that stay unchanged.

    An added service is defined in the stack's settings instead of its files.

    If `restores_added` is set, services that were added or removed through the settings since then are also reverted.
    Databases are the exception: they are never added or removed, but with `restores_added` they get their earlier
    limits and fields back. With `keep_secrets`, all secret variables stay as they are `today`.
    """
    added = today.added_services
    if restores_added:
        new = (name for name in added - earlier.added_services if today.services[name].routes)
        kept, gone = frozenset({*today.databases, *new}), earlier.databases.keys() - today.databases.keys()
    else:
        extensions = {name for name in added if today.services[name].extends and earlier.get_service(name).extends}
        kept, gone = added - extensions, set(earlier.added_services - added)
    apps = source.apps.keys() | kept | (earlier.added_services - gone)
    today = _restore_redirects(earlier, _restore_domains(earlier, today, apps), source)
    today = _restore_route_ports(earlier, today, source)
    services = {
        name: today.services[name] if name in kept else _keep_volumes_and_routes(earlier.get_service(name), today, name)
        for name in sorted({*earlier.services, *today.services} - gone - (added - kept - earlier.added_services))
    }
    for name in today.databases.keys() & earlier.databases.keys() if restores_added else ():
        own = today.services[name]
        restored = _keep_volumes_and_routes(earlier.services[name], today, name)
        services[name] = replace(restored, spec=own.spec, database=own.database)
    if source.is_php_site:
        services = {name: _keep_settings_files(each, today.get_service(name)) for name, each in services.items()}
    merged = keep_discard_paths(replace(earlier, services=services, retained_images=today.retained_images), today)
    return (keep_secret_settings(merged, today) if keep_secrets else merged).without_empty_entries(), kept


def keep_discard_paths(restored: StackSettings, today: StackSettings) -> StackSettings:
    """Return `restored` with the `discard_paths` of `today`. An earlier list may name files that the user now keeps."""
    return replace(restored, build=replace(restored.build, discard_paths=today.build.discard_paths))


def keep_secret_settings(restored: StackSettings, today: StackSettings) -> StackSettings:
    """Return the `restored` settings with the secrets of `today`.

    A variable that is secret in either of them stays as it is today, even if that is unset: it may have been removed
    because it has leaked.
    """

    def merge(old: Mapping[str, Variable], new: Mapping[str, Variable], secret: set[str]) -> dict[str, Variable]:
        plain = {name: each for name, each in old.items() if name not in secret}
        return plain | {name: each for name, each in new.items() if name in secret}

    def merge_service(old: ServiceSettings, new: ServiceSettings) -> ServiceSettings:
        mounts = {each.path: each for each in new.patch if "secrets" in each.path[::2] and each.value is not None}
        return replace(
            old,
            variables=merge(old.variables, new.variables, _find_secret_names(old.variables, new.variables)),
            patch=tuple(each if each.value is None else mounts.get(each.path, each) for each in old.patch),
        )

    secret = _find_secret_names(restored.all_variables, today.all_variables)
    in_build = {*restored.build.secrets}.difference(secret) | secret.intersection(today.build.secrets)
    order = dict.fromkeys((*today.build.secrets, *restored.build.secrets))
    return replace(
        restored,
        build=replace(restored.build, secrets=tuple(name for name in order if name in in_build)),
        variables=merge(restored.variables, today.variables, secret),
        variables_secret=today.variables_secret,
        shared_variables=today.shared_variables,
        unreadable=today.unreadable,
        services={name: merge_service(each, today.get_service(name)) for name, each in restored.services.items()},
    )


def _find_secret_names(*variables: Mapping[str, Variable]) -> set[str]:
    return {name for each in variables for name, variable in each.items() if variable.is_secret}


def _keep_volumes_and_routes(earlier: ServiceSettings, settings: StackSettings, name: str) -> ServiceSettings:
    today = settings.get_service(name)
    volumes = list_volume_mounts(today)
    names = {each.value["name"] for each in volumes}
    moved = [each for each in list_volume_mounts(earlier) if each.value["name"] in names]
    patch = (each for each in earlier.patch if each.path[0] != "routes" and each not in moved)
    routes = today.routes
    if earlier.is_added_through_settings and not today.is_added_through_settings:
        # The service returns with its domains, unless another one has them now.
        taken = {route.key for each in settings.services.values() for route in each.routes}
        routes = (*routes, *(each for each in earlier.routes if each.key not in taken))
    removed_routes = (each for each in today.patch if each.path[0] == "routes")
    return replace(earlier, routes=routes, patch=combine_patches(patch, [*volumes, *removed_routes]))


def _keep_settings_files(earlier: ServiceSettings, today: ServiceSettings) -> ServiceSettings:
    """Keep the secrets that are mounted among a PHP site's code. Without them, it offers its installer to anyone."""
    mounts = [each for each in today.patch if each.path[0] == "secrets" and each.value is not None]
    files = [each for each in mounts if each.path[-1].startswith("/app/")]
    return replace(earlier, patch=combine_patches(files, earlier.patch))


def _restore_redirects(earlier: StackSettings, today: StackSettings, source: StoredSource) -> StackSettings:
    """Return the current settings, with each route's redirect restored to what it was in the `earlier` settings.

    Newer routes stay unchanged.

    A wrong redirect takes a site down, and undoing it removes no domain. A route with access guards is left unchanged.
    """
    services = dict(today.services)
    for name in sorted({*earlier.services, *today.services}):
        declared = {each.key: each for each in (source.apps[name].routes if name in source.apps else ())}
        then = {each.key: each for each in earlier.get_service(name).routes}
        now = {each.key: each for each in today.get_service(name).routes}
        others = {each.key for other, own in today.services.items() if other != name for each in own.routes}
        for key in [key for key in then | now if key not in others]:
            old, new = (declared | then).get(key), (declared | now).get(key)
            if old is not None and new is not None and old.redirection != new.redirection and not new.is_guarded:
                now = now | {key: old} if key in then else {each: now[each] for each in now if each != key}
                services[name] = replace(today.get_service(name), routes=tuple(now.values()))
    return replace(today, services=services)


def _restore_route_ports(earlier: StackSettings, today: StackSettings, source: StoredSource) -> StackSettings:
    """Return the current settings, with each domain on the port that it had in the `earlier` settings.

    The port belongs to the code and variables that return. Newer domains follow the others that share their port.
    """
    services = dict(today.services)
    for name, own in today.services.items():
        declared = source.apps[name].routes if name in source.apps else ()
        then = {each.key: each.port for each in (*declared, *earlier.get_service(name).routes) if not each.redirect}
        moved = {each.port: then[each.key] for each in own.routes if each.key in then and not each.redirect}
        routes = (
            each if each.redirect else replace(each, port=then.get(each.key, moved.get(each.port, each.port)))
            for each in own.routes
        )
        services[name] = replace(own, routes=tuple(routes))
    return replace(today, services=services)


def _restore_domains(earlier: StackSettings, today: StackSettings, apps: set[str]) -> StackSettings:
    """Return the current settings, with the domains of services outside `apps` moved back to their earlier owners.

    Otherwise a rollback across a service rename would take the site down. The routes keep their current access guards.
    """
    owners = {route.key: (name, route) for name in sorted(apps) for route in earlier.get_service(name).routes}
    services = dict(today.services)
    for name in sorted(today.services.keys() - apps):
        routes = today.services[name].routes
        services[name] = replace(services[name], routes=tuple(each for each in routes if each.key not in owners))
        for route in (each for each in routes if each.key in owners):
            owner, before = owners[route.key]
            own = services.get(owner, ServiceSettings())
            returned = route if route.redirect else replace(route, port=before.port)
            services[owner] = replace(own, routes=(*own.routes, returned))
    return replace(today, services=services)


def list_changed_settings(old: StackSettings, new: StackSettings) -> Iterator[Unapplied]:
    """Yield the names of the settings that differ between `old` and `new`, without their values."""
    yield from (
        Unapplied(kind="setting", name=name) for name in _list_changed_names(old.all_variables, new.all_variables)
    )
    for service in sorted({*old.services, *new.services}):
        before, after = old.get_service(service), new.get_service(service)
        names = _list_changed_names(before.variables, after.variables)
        names += (format_route(each) for each in {*before.routes} ^ {*after.routes})
        names += (format_dotted_path(each.path) for each in before.patch if each not in after.patch)
        names += (format_dotted_path(each.path) for each in after.patch if each not in before.patch)
        names += (
            name
            for name in ("resources", "replicas", "spec", "database", "extends")
            if getattr(before, name) != getattr(after, name)
        )
        yield from (Unapplied(kind="setting", service=service, name=name) for name in sorted(set(names)))


def list_changed_variables(old: StackSettings, new: StackSettings) -> Iterator[str]:
    yield from _list_changed_names(old.all_variables, new.all_variables)
    for service in sorted({*old.services, *new.services}):
        names = _list_changed_names(old.get_service(service).variables, new.get_service(service).variables)
        yield from (f"{name} of {service}" for name in names)


def list_changed_secret_variables(old: StackSettings, new: StackSettings) -> Iterator[str]:
    """Yield the variables of `old` that are unset or have another value in `new`, and are secret in either."""
    for name, before, after in _pair_secret_variables(old, new):
        if after is None or before.value != after.value:
            yield name


def list_unset_secret_variables(old: StackSettings, new: StackSettings) -> list[str]:
    return [name for name, _, after in _pair_secret_variables(old, new) if after is None]


def list_secret_variable_names(settings: StackSettings) -> list[str]:
    return [name for name, _, _ in _pair_secret_variables(settings, settings)]


def _pair_secret_variables(old: StackSettings, new: StackSettings) -> Iterator[tuple[str, Variable, Variable | None]]:
    """Yield (name, old, new) for each variable of `old` that is secret in either settings."""
    scopes = {"": (old.all_variables, new.all_variables)}
    scopes |= {f" of {name}": (each.variables, new.get_service(name).variables) for name, each in old.services.items()}
    for suffix, (before, after) in scopes.items():
        for name in sorted(_find_secret_names(before, after).intersection(before)):
            yield name + suffix, before[name], after.get(name)


def _list_changed_names(old: Mapping[str, Variable], new: Mapping[str, Variable]) -> list[str]:
    return sorted(name for name in {*old, *new} if old.get(name) != new.get(name))
