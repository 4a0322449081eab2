"""Handle the ports of an app catalog template: remap published ports and choose the target ports of routes.

If the template names no port for a route, the port is taken from the service's image. This module does no I/O.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from api.deploy_engine.model.desired_state import DesiredObjects
from api.http.errors import InvalidRequest
from api.stacks.catalog.project_draft import ProjectDraft
from consensus.store.state import State

_RANGE = r"(?P<first>[0-9]{1,5})(?:-(?P<last>[0-9]{1,5}))?"
_SHORT = re.compile(rf"(?P<before>(?:.*:)?){_RANGE}(?P<after>:[0-9-]+(?:/\w+)?)")
_LONG = re.compile(rf"(?P<before>){_RANGE}(?P<after>)")


class _PublishedPortEntry(NamedTuple):
    """An entry in a service's `ports` list that has a fixed host port. `position` is its index in `entries`."""

    entries: list[Any]
    position: int
    parts: re.Match[str]


def _find_published_port_entries(layout: ProjectDraft) -> Iterator[_PublishedPortEntry]:
    for name, service in layout.services.items():
        for position, entry in enumerate(layout.get_list_field_of_service(name, "ports")):
            form, text = (_LONG, entry.get("published")) if isinstance(entry, dict) else (_SHORT, entry)
            if (parts := form.fullmatch(layout.interpolate_variables(str(text)).strip())) and int(parts["first"]):
                yield _PublishedPortEntry(service["ports"], position, parts)


def list_published_ports(layout: ProjectDraft) -> list[int]:
    """Return the host ports that the template publishes. A port range is represented by its first port."""
    return sorted({int(each.parts["first"]) for each in _find_published_port_entries(layout)})


def require_published_ports(given: Collection[str], published: Sequence[int]) -> None:
    """Raise InvalidRequest unless the template publishes all `given` ports."""
    known = list(map(str, published))
    for port in given:
        if port not in known:
            raise InvalidRequest(
                f"ports.{port}: expected a port that the template publishes ({', '.join(known) or 'none'})"
            )


def remap_ports(layout: ProjectDraft, ports: Mapping[str, int]) -> None:
    """Replace the template's published ports according to `ports`, which maps old numbers to new numbers.

    A port range is shifted as a whole. Raises InvalidRequest.
    """
    for entries, position, parts in _find_published_port_entries(layout):
        old = int(parts["first"])
        if (first := ports.get(str(old), old)) == old:
            continue
        if (last := first + int(parts["last"] or old) - old) > 65535:
            raise InvalidRequest(f"ports.{old}: expected a range that ends at 65535 or below, got {first}-{last}")
        text = f"{parts['before']}{first}{f'-{last}' if parts['last'] else ''}{parts['after']}"
        entries[position] = entries[position] | {"published": text} if isinstance(entries[position], dict) else text


def has_port_conflict(state: State, stack: str, wanted: DesiredObjects) -> bool:
    """Return whether an app outside the stack already publishes a port that the stack needs."""
    ports = (port.published for app in wanted.apps.values() for port in app.ports)
    owners = (state.find_app_publishing_port(port) for port in ports if port is not None)
    return any(state.apps[owner].spec.namespace != stack for owner in owners if owner is not None)


def warn_of_old_ports_in_env(wanted: DesiredObjects, ports: Mapping[str, int]) -> Iterator[str]:
    """Yield a warning for each remapped port whose old number still appears in environment variables.

    Some apps tell their clients which port to connect to, as Gitea does in its clone URLs.
    """
    for old, new in ports.items():
        pattern = re.compile(rf"(^|:){re.escape(old)}\b")
        names = {name for app in wanted.apps.values() for name, text in app.env.items() if pattern.search(text)}
        if names and old != str(new):
            yield f"port {old} is now {new}, but is still in {', '.join(sorted(names))}: change it if clients use it"


def choose_route_ports(layout: ProjectDraft, exposed: Mapping[str, Sequence[int]]) -> None:
    """Choose a target port for each route that has none, from the ports that the service's image exposes.

    The port guessed earlier is kept if the image exposes it. Otherwise the lowest exposed port is used, as Traefik
    does.
    """
    for guess in layout.guesses:
        routes = layout.get_hivemind_extension(guess.service)["routes"]
        route, ports = routes[guess.position], list(map(str, exposed.get(guess.service.lower(), ())))
        if ports and route["port"] not in ports:
            route["port"] = ports[0]
        elif not ports and not guess.has_evidence:
            layout.warnings.append(
                f"route {route['domain']}: the template names no port of {guess.service}, and none is known"
                f" from its image, so {route['port']} is assumed"
            )
