"""Assigns node ports to published ports that a file leaves unspecified, as in ``ports: ["80"]``."""

import zlib
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.app_spec import AppSpec, Port
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State

FREE_PORTS = range(30000, 32768)
"""Kubernetes' range for node ports. It ends below the ports that Linux gives to outgoing connections."""
_MAX_SHOWN = 10

_Number = tuple[int, str]
"""A node port and its protocol."""
_Purpose = tuple[int, str, str | None, int | None]
"""Identifies a published port: (container port, protocol, service, service port)."""


def assign_free_ports(state: State, namespace: str, wanted: DesiredObjects) -> DesiredObjects:
    """Return `wanted` with a node port assigned to each of its `unnumbered_ports`, and notes that list them.

    A port keeps the number that an earlier deploy chose. If too few ports are free, the note is an error that rejects
    the deploy.
    """
    names = sorted(name for name, ports in wanted.unnumbered_ports.items() if ports and name in wanted.apps)
    if not names:
        return wanted
    given = {number for spec in wanted.apps.values() for number in _list_node_ports(spec)}
    taken = given | _list_other_used_ports(state)
    apps, notes = dict(wanted.apps), list(wanted.notes)
    for name in names:
        earlier, ports = _map_assigned_ports(state, namespace, name, given), list(apps[name].ports)
        places: dict[Port, list[int]] = {}
        for i, port in enumerate(ports):
            places.setdefault(port, []).append(i)
        chosen: list[Port] = []
        for port in wanted.unnumbered_ports[name]:
            if not (own := places.get(port.unpublished_copy)):
                continue
            kept = earlier.get(_get_port_identity(port))
            number = kept.pop(0) if kept else _find_free_port(state, f"{namespace}/{name}", port, taken)
            if number is None:
                problem = f"no port from {FREE_PORTS[0]} to {FREE_PORTS[-1]} is free for {port.container_port}"
                refusal = DeployNote(f"{name}.ports", f"{problem}: name the ports of the nodes", refused=True)
                return replace(wanted, notes=(*wanted.notes, refusal))
            taken.add((number, port.protocol))
            chosen.append(replace(port, host_port=number))
            ports[own.pop(0)] = chosen[-1]
        apps[name] = replace(apps[name], ports=ports)
        notes += [DeployNote(f"{name}.ports", _describe_assigned_ports(chosen))] if chosen else []
    return replace(wanted, apps=apps, notes=tuple(notes))


def _list_node_ports(spec: AppSpec) -> Iterator[_Number]:
    yield from spec.published_addresses
    yield from ((port.port, port.protocol) for port in spec.bound_ports)


def _is_stored(state: State, number: _Number) -> bool:
    """Return whether an app or a service already uses the port."""
    indexes = (state.app_by_host_port, state.apps_by_host_address, state.service_by_host_port)
    return any(number in index for index in indexes) or bool(
        state.get_indexed_keys(secondary_indexes.APPS_BY_BOUND_PORT, number)
    )


def _list_other_used_ports(state: State) -> set[_Number]:
    """Return the ports used by rollouts in progress, by the daemons, or by other programs on the nodes."""
    apps = (state.apps[name] for name in state.changing_apps)
    used = {number for app in apps if app.rollout for number in _list_node_ports(find_target_spec(state, app))}
    for node in state.nodes.values():
        used.update((port.port, port.protocol) for port in node.taken_ports)
        used.update(((node.facts.api_port, "tcp"), (node.facts.peer_port, "tcp"), (node.facts.peer_port, "udp")))
    return used


def _get_port_identity(port: Port) -> _Purpose:
    return port.container_port, port.protocol, port.service, port.service_port


def _map_assigned_ports(
    state: State, namespace: str, name: str, given: Collection[_Number]
) -> dict[_Purpose, list[int]]:
    """Return the app's current ports in `FREE_PORTS`, except those that the file explicitly assigns (`given`)."""
    app = state.apps.get(find_or_make_row_key(make_namespace_lookup(state, "apps"), namespace, name))
    earlier: dict[_Purpose, list[int]] = {}
    for port in () if app is None else to_user_facing_spec(state, find_target_spec(state, app)).ports:
        if port.host_port is not None and port.host_port in FREE_PORTS and (port.host_port, port.protocol) not in given:
            earlier.setdefault(_get_port_identity(port), []).append(port.host_port)
    return earlier


def _find_free_port(state: State, app: str, port: Port, taken: Collection[_Number]) -> int | None:
    """Return a free node port, or None.

    The search starts at a hash of the app's name plus the container port, so that a dry run shows the same port as the
    deploy, and a port range stays contiguous.
    """
    first = zlib.crc32(app.encode()) + port.container_port
    numbers = (FREE_PORTS[(first + step) % len(FREE_PORTS)] for step in range(len(FREE_PORTS)))
    unclaimed = (number for number in numbers if (number, port.protocol) not in taken)
    return next((number for number in unclaimed if not _is_stored(state, (number, port.protocol))), None)


def _describe_assigned_ports(ports: list[Port]) -> str:
    shown = [f"{port.container_port} at {port.published}" for port in ports[:_MAX_SHOWN]]
    more = f" and {len(ports) - len(shown)} more" if len(ports) > len(shown) else ""
    return f"published on free ports of the nodes, which later deploys keep: {', '.join(shown)}{more}"
