"""DNS aliases of the services in a compose project. Does no I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from api.formats.compose.model import ComposeService
from consensus.model.namespace import NAME_PATTERN


def map_service_dns_aliases(services: Mapping[str, ComposeService], notes: list[DeployNote]) -> dict[str, list[str]]:
    """Return each service's aliases, keyed by service name. Invalid aliases are reported in `notes`.

    As on Docker's networks, the aliases are the container name, the hostname, and the aliases in `networks` and
    `links`. An alias that equals a service's name is skipped, so that the name resolves only to that service.
    """
    taken = {name.lower() for name in services}
    found: dict[str, list[str]] = {}
    for service, place, alias in _list_declared_aliases(services):
        name = alias.lower()
        if name in taken or service not in services:
            continue
        if re.fullmatch(NAME_PATTERN, name) is None:
            notes.append(
                DeployNote(place, f"ignored as a name for other services: {alias!r} is not a valid service name")
            )
        elif name not in found.setdefault(service, []):
            found[service].append(name)
    return found


def add_dns_aliases_to_apps(wanted: DesiredObjects, aliases: Mapping[str, Sequence[str]]) -> DesiredObjects:
    """Return `wanted` with `aliases` added to its apps. Names that a service already uses are skipped."""
    taken = {*wanted.specs, *(alias for app in wanted.apps.values() for alias in app.aliases)}
    apps = {
        name: replace(app, aliases=[*app.aliases, *(each for each in aliases.get(name, ()) if each not in taken)])
        for name, app in wanted.apps.items()
    }
    return replace(wanted, apps=apps)


def _list_declared_aliases(services: Mapping[str, ComposeService]) -> Iterator[tuple[str, str, str]]:
    """Yield (service, location in the file, alias) for each alias that the file declares."""
    for name, service in services.items():
        place = f"services.{name}"
        for key in ("container_name", "hostname"):
            if value := getattr(service, key):
                yield name, f"{place}.{key}", value
        if isinstance(service.networks, dict):
            for network, options in service.networks.items():
                for alias in () if options is None else options.aliases:
                    yield name, f"{place}.networks.{network}.aliases", alias
        for link in service.links:
            target, _, alias = link.partition(":")
            if alias:
                yield target, f"{place}.links", alias
