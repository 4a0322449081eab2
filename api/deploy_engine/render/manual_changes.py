"""Reapplies a service's manual changes to its newly rendered spec, like Helm's three-way merge."""

from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.route_guards import find_serving_route, inherit_guards
from api.specs.image_digest_pinning import ResolvedDigests
from consensus.apply.manual_changes import strip_cluster_filled_fields
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import HttpRoute
from consensus.model.image import get_digest_from_reference
from consensus.model.image_pin import digests_by_image
from consensus.model.mounts import DataMount
from consensus.model.spec_merge import Path, merge_three_way
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps.secret_and_config_usage import (
    FIELDS,
    list_secret_or_config_mounts,
    transform_secret_and_config_mounts,
)


def keep_manual_changes[W: WorkloadSpec](rendered: W, applied: W, live: W, named: Collection[Path] = ()) -> W:
    """Return `rendered` plus the manual changes: the diff from `applied`, the previous render, to `live`.

    Manual changes to the `named` fields are dropped, because the user has just set those fields. The result uses the
    newest versions of its secrets and config files.
    """
    present = strip_cluster_filled_fields(live)
    if _has_obsolete_automatic_count(rendered, live):
        named = {*named, ("replicas",)}

    def is_kept(path: Path, _: bool) -> bool:
        return not any(path[: i + 1] in named for i in range(len(path)))

    merged: Any = merge_three_way(
        strip_cluster_filled_fields(rendered), strip_cluster_filled_fields(applied), present, is_kept
    )
    if isinstance(rendered, AppSpec) and isinstance(applied, AppSpec) and isinstance(live, AppSpec):
        merged = _keep_manual_access_guards(merged, applied, live)
        manual = [route for route in merged.routes if route in live.routes and route not in applied.routes]
        merged = _name_ambiguous_ports(_keep_routed_ports(merged, live, manual), rendered, live, manual)
    # Keep the running order of mounts and ports, because a different order would replace the containers.
    ordered: W = merge_three_way(present, present, merged, lambda *_: True)
    # A digest that has changed since the last render, as by an automatic image update, is a manual change, too.
    running, previous = digests_by_image(live), digests_by_image(applied)
    digests = running | {
        tag: found
        for tag, found in digests_by_image(rendered).items()
        if found.digest and running.get(tag, previous.get(tag)) == previous.get(tag)
    }
    if ordered.image == rendered.image and get_digest_from_reference(rendered.image):
        ordered = replace(ordered, image_architectures=rendered.image_architectures)
    return ResolvedDigests(digests, []).pin_spec(ordered)


def keep_secret_and_config_versions[W: WorkloadSpec](spec: W, live: W, renewed: Collection[tuple[str, str]] = ()) -> W:
    """Return `spec` with the secret and config versions that `live` uses, except for the `renewed` ones."""
    running = {(table, mount.name): mount for table in FIELDS for mount in list_secret_or_config_mounts(live, table)}

    def pin(table: str, mount: DataMount) -> DataMount:
        own = running.get((table, mount.name))
        if own is None or own.has_fixed_version or mount.has_fixed_version or (table, mount.name) in renewed:
            return mount
        return replace(mount, version=own.version, pinned=own.pinned, skipped=own.skipped)

    return transform_secret_and_config_mounts(spec, pin)


def _has_obsolete_automatic_count(rendered: WorkloadSpec, live: WorkloadSpec) -> bool:
    """Return whether the cluster has chosen the running replica count, by rules that `rendered` no longer has."""
    if not (isinstance(rendered, AppSpec) and isinstance(live, AppSpec)):
        return False
    is_automatic = live.is_global or (live.autoscale is not None and live.replicas > 0)
    return is_automatic and (rendered.mode, rendered.autoscale) != (live.mode, live.autoscale)


def _keep_manual_access_guards(spec: AppSpec, applied: AppSpec, live: AppSpec) -> AppSpec:
    """Copy manually added access guards to new routes that take over their requests, so that nothing is exposed."""
    manual = {route.key: route for route in live.routes if route not in applied.routes}
    routes = [
        each if each in live.routes else inherit_guards(each, find_serving_route(manual, each)) for each in spec.routes
    ]
    return replace(spec, routes=routes)


def _keep_routed_ports(spec: AppSpec, live: AppSpec, manual: Collection[HttpRoute]) -> AppSpec:
    """Keep the running ports without which a `manual` route would have no port, such as one that a setting added.

    A route that gives no port number follows the rendered ports instead, as long as one of them fits.
    """
    available = {*spec.tcp_port_names, *_list_tcp_ports(spec)}
    stranded = (each for each in manual if (not available if each.port is None else each.port not in available))
    needed = set(map(live.find_route_port, stranded)) - available
    kept = (port for port in live.ports if port.protocol == "tcp" and port.container_port in needed)
    return replace(spec, ports=[*spec.ports, *kept])


def _name_ambiguous_ports(spec: AppSpec, rendered: AppSpec, live: AppSpec, manual: Collection[HttpRoute]) -> AppSpec:
    """Give a port to the routes that name none, if the merge has left the service with several ports.

    A `manual` route stays on its running port, and any other gets its rendered port.
    """
    ports = _list_tcp_ports(spec)
    if len(ports) < 2:
        return spec

    def name_port(route: HttpRoute) -> HttpRoute:
        if route.port is not None or route.redirect is not None:
            return route
        candidates = (live if route in manual else rendered, rendered, live, spec)
        return replace(route, port=next(each.first_tcp_port for each in candidates if each.first_tcp_port in ports))

    return replace(spec, routes=list(map(name_port, spec.routes)))


def _list_tcp_ports(spec: AppSpec) -> set[int]:
    return {port.container_port for port in spec.ports if port.protocol == "tcp"}
