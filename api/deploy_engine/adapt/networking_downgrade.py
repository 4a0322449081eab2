"""Downgrades service names, routes and ports for clusters whose older nodes lack the newer networking features."""

from collections.abc import Iterator

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from consensus.log.feature_levels import FIELDS_SINCE, PUBLISH_MODES
from consensus.model.http_route import HttpRoute
from consensus.queries.network.endpoints import STABLE_ADDRESSES
from consensus.store.state import State


def downgrade_networking(state: State, wanted: DesiredObjects) -> DesiredObjects:
    """Return `wanted` without the routing and addressing features that the cluster lacks, with notes on the effects."""
    wanted = _drop_unsupported_route_settings(state, wanted)
    notes = (*wanted.notes, *_list_address_notes(state, wanted))
    if state.feature_level >= STABLE_ADDRESSES:
        return replace(wanted, notes=notes)
    return replace(
        wanted,
        apps={
            name: replace(spec, endpoint_mode=None, virtual_services=[], service_links=False)
            for name, spec in wanted.apps.items()
        },
        jobs={name: replace(spec, service_links=False) for name, spec in wanted.jobs.items()},
        notes=notes,
    )


def _drop_unsupported_route_settings(state: State, wanted: DesiredObjects) -> DesiredObjects:
    """Drop the route settings that come from Traefik labels if the cluster has nodes too old to support them.

    Those versions ignored the labels.
    """
    apps, notes = dict(wanted.apps), list(wanted.notes)
    for field, default in (("compress", False), ("hsts", None), ("strip_prefix", "")):
        for name, spec in apps.items() if state.feature_level < FIELDS_SINCE[HttpRoute, field] else ():
            if any(getattr(route, field) != default for route in spec.routes):
                apps[name] = replace(spec, routes=[replace(route, **{field: default}) for route in spec.routes])
                notes.append(
                    DeployNote(f"{name}.routes", f"{field} is ignored: deploy again when all nodes are upgraded")
                )
    return replace(wanted, apps=apps, notes=tuple(notes))


def downgrade_host_port_mode(state: State, wanted: DesiredObjects) -> DesiredObjects:
    """If some nodes do not support the `host` port mode, replace it with `ingress` and add a note."""
    if state.feature_level >= PUBLISH_MODES:
        return wanted
    apps = {
        name: replace(spec, ports=[replace(port, mode="ingress") for port in spec.ports])
        for name, spec in wanted.apps.items()
        if spec.has_host_mode_port
    }
    message = "published on all nodes, without the client's address: deploy again when all nodes are upgraded"
    notes = (DeployNote(f"{name}.ports", message) for name in apps)
    return replace(wanted, apps={**wanted.apps, **apps}, notes=(*wanted.notes, *notes))


def _list_address_notes(state: State, wanted: DesiredObjects) -> Iterator[DeployNote]:
    if not any(map(state.filters_packets, state.nodes)):
        for name, spec in wanted.apps.items():
            if spec.endpoint_mode is not None:
                yield DeployNote(f"{name}.endpoint_mode", "ignored: no node is in the overlay, which names need")
        return
    if state.feature_level >= STABLE_ADDRESSES:
        return
    has_services = any(spec.virtual_services for spec in wanted.apps.values())
    has_peers = len(wanted.apps) > 1 and any(spec.effective_endpoint_mode for spec in wanted.apps.values())
    if has_services or has_peers:
        variables = "; variables such as NAME_SERVICE_HOST are not set" if has_services else ""
        yield DeployNote(
            "names of services",
            "until all nodes are upgraded, they lead to the addresses of healthy replicas, which updates change:"
            f" restart clients that keep an address, as nginx does{variables}",
        )
