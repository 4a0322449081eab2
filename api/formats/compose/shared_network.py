"""Merges compose services that share a network namespace into one app with sidecars. Pure.

An example is ``network_mode: service:vpn``. In Hivemind, only the containers of one app can share a namespace.
"""

from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote
from api.formats.compose.model import ComposeService
from consensus.model.app_spec import AppSpec
from consensus.model.side_container import SETTINGS, SideContainer


def merge_network_sharing_services(
    services: Mapping[str, ComposeService], apps: Mapping[str, AppSpec], notes: list[DeployNote]
) -> dict[str, AppSpec]:
    """Return `apps` with each group of services that share a network namespace merged into one app.

    Containers start in dependency order. The last one is the main container and gives the app its name. The others
    become its sidecars, and their names become aliases. Problems are appended to `notes`.
    """
    owners = _map_network_namespace_owners(services, notes)
    groups: dict[str, list[str]] = {}
    for name in apps:
        if name in owners:
            groups.setdefault(owners[name], [owners[name]]).append(name)
    result, main_of = dict(apps), {}
    for members in groups.values():
        if all(name in apps for name in members):
            app = _merge_apps({name: apps[name] for name in members}, notes)
            for name in members:
                del result[name]
                main_of[name] = app.name
            result[app.name] = app
    if not main_of:
        return result
    return {
        name: replace(app, depends_on=[replace(each, app=main_of.get(each.app, each.app)) for each in app.depends_on])
        for name, app in result.items()
    }


def _map_network_namespace_owners(services: Mapping[str, ComposeService], notes: list[DeployNote]) -> dict[str, str]:
    """Map each service that joins another's network namespace to the service that owns it, by lower-case name."""
    containers = {service.container_name: name for name, service in services.items() if service.container_name}
    given: dict[str, str] = {}
    for name, service in services.items():
        kind, _, target = (service.network_mode or "").partition(":")
        if kind not in ("service", "container"):
            continue
        owner = containers.get(target) if kind == "container" else target
        if owner in services and owner != name:
            given[name] = str(owner)
        else:
            notes.append(
                DeployNote(f"services.{name}.network_mode", f"the file has no {kind} {target!r}", refused=True)
            )
    owners = {}
    for name, owner in given.items():
        for _ in given:
            owner = given.get(owner, owner)
        owners[name.lower()] = owner.lower()
    return owners


def _merge_apps(members: Mapping[str, AppSpec], notes: list[DeployNote]) -> AppSpec:
    """Merge `members` into one app. The first member owns the network namespace."""
    needed = {name: [each.app for each in app.depends_on if each.app in members] for name, app in members.items()}
    owner = next(iter(members))
    for name in members:
        if name != owner and owner not in needed[name]:
            needed[name].append(owner)
    try:
        *others, main = TopologicalSorter(needed).static_order()
    except CycleError as error:
        circle = " → ".join(error.args[1])
        notes.append(DeployNote(f"services.{owner}.depends_on", f"dependency cycle: {circle}", refused=True))
        return members[owner]
    checked = set()
    for app in members.values():
        for each in app.depends_on:
            if each.app in members and each.condition == "healthy":
                checked.add(each.app)
            elif each.app in members and each.condition == "completed":
                message = "expected another condition: both services share a network, and so run at the same time"
                notes.append(DeployNote(f"services.{app.name}.depends_on.{each.app}", message, refused=True))
    for name in others:
        notes.append(DeployNote(f"services.{name}", f"runs as a sidecar of {main}, because they share a network"))
        if members[name].database is not None:
            message = f"expected a service that is not a sidecar: this one shares a network with {main}"
            notes.append(DeployNote(f"services.{name}.x-hivemind.database", message, refused=True))
    return replace(
        members[owner],
        name=main,
        database=members[main].database,
        without_copy="wait" if any(app.without_copy == "wait" for app in members.values()) else "continue",
        labels={name: value for app in members.values() for name, value in app.labels.items()},
        ports=[port for app in members.values() for port in app.ports],
        routes=[replace(route, port=app.find_route_port(route)) for app in members.values() for route in app.routes],
        aliases=list(dict.fromkeys([*others, *(alias for app in members.values() for alias in app.aliases)])),
        depends_on=list(
            {each.app: each for app in members.values() for each in app.depends_on if each.app not in members}.values()
        ),
        sidecars=[_make_sidecar(members[name], checked=name in checked) for name in others],
        **{name: getattr(members[main], name) for name in SETTINGS},
    )


def _make_sidecar(app: AppSpec, *, checked: bool) -> SideContainer:
    """Convert an app into a sidecar. If `checked`, the next container waits until this one is healthy."""
    side = SideContainer(name=app.name, **{name: getattr(app, name) for name in SETTINGS})
    return replace(side, startup_check=app.health_check) if checked else side
