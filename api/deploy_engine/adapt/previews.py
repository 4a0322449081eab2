"""Adapts a pull request's files for its preview environment. Does no I/O.

The files are production's, so the preview must not take their domains, published ports, certificates and network
volumes.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from urllib.parse import urlsplit

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from consensus.model.app_spec import AppSpec
from consensus.model.http_route import AUTO, OFF, WILDCARD, HttpRoute
from consensus.model.preview import make_dns_label
from consensus.model.volume import Volume
from consensus.queries.stacks.previews import find_preview_settings
from consensus.store.state import State

_HTTP_PORTS = (80, 8080, 8000, 3000, 5000)
"""The preferred container ports for the preview's domain, if the files declare no domain."""


def adapt_to_preview(state: State, namespace: str, wanted: DesiredObjects) -> DesiredObjects:
    """Return `wanted` adapted for the preview in `namespace`, or unchanged if the namespace is not a preview's."""
    preview = state.previews.get(namespace)
    if preview is None or not preview.has_namespace:
        return wanted
    settings = find_preview_settings(state, preview.stack)
    if settings is None or preview.status != "active":
        return replace(wanted, notes=(*wanted.notes, DeployNote(namespace, "this preview has ended", refused=True)))

    domains = _map_domains_to_preview(wanted.apps, settings.app, namespace, settings.domain)
    apps = {name: _adapt_app(spec, domains) for name, spec in wanted.apps.items()}
    notes = [DeployNote(given, f"this preview has {own} instead") for given, own in domains.items()]
    home = f"{namespace}.{settings.domain}"
    if home not in domains.values() and (entry := _choose_main_app_and_port(wanted, settings.app)) is not None:
        name, port = entry
        apps[name] = replace(apps[name], routes=[*apps[name].routes, HttpRoute(domain=home, port=port)])
        notes.append(DeployNote(name, f"this preview has {home} for port {port}"))
    return replace(
        wanted,
        apps=apps,
        jobs={name: replace(spec, priority_class=None) for name, spec in wanted.jobs.items()},
        volumes={name: make_empty_local_volume(volume) for name, volume in wanted.volumes.items()},
        external=frozenset(),
        unnumbered_ports={},
        certificates={},
        notes=(*wanted.notes, *notes, *_list_omission_notes(wanted)),
    )


def _map_domains_to_preview(apps: Mapping[str, AppSpec], main: str | None, name: str, base: str) -> dict[str, str]:
    """Map each domain in the files, except wildcards, to its counterpart in the preview `name`."""
    routes = [(app, each) for app, spec in apps.items() for each in spec.routes if not each.domain.startswith(WILDCARD)]
    served = (route.domain for app, route in routes if route.redirect is None and main in (None, app))
    home = next(served, None)
    others = [domain for domain in dict.fromkeys(route.domain for _, route in routes) if domain != home]
    uses = Counter(domain.partition(".")[0] for domain in others)
    mapped = {} if home is None else {home: f"{name}.{base}"}
    for domain in others:
        first = domain.partition(".")[0]
        mapped[domain] = f"{make_dns_label(f'{name}-{first if uses[first] == 1 else domain}')}.{base}"
    return mapped


def _adapt_app(spec: AppSpec, domains: Mapping[str, str]) -> AppSpec:
    ports = (replace(port, host_port=None, host_address=None, mode="ingress") for port in spec.ports)
    routes = [
        _adapt_route(route, domains)
        for route in spec.routes
        if route.domain in domains and not _is_https_redirect(route)
    ]
    # Without a priority, a preview never preempts another app's replica.
    return replace(spec, ports=list(dict.fromkeys(ports)), routes=routes, priority_class=None)


def _is_https_redirect(route: HttpRoute) -> bool:
    """Return whether the route only redirects HTTP to HTTPS, which all of a preview's routes do anyway."""
    redirect = route.redirection
    return route.tls == OFF and redirect is not None and urlsplit(redirect.to).hostname == route.domain


def _adapt_route(route: HttpRoute, domains: Mapping[str, str]) -> HttpRoute:
    redirect = route.redirection
    if redirect is not None and (target := urlsplit(redirect.to)).hostname in domains:
        to = target._replace(scheme="https", netloc=domains[target.hostname or ""]).geturl()
        route = replace(route, redirect=replace(redirect, to=to))
    return replace(route, domain=domains[route.domain], tls=AUTO)


def _choose_main_app_and_port(wanted: DesiredObjects, main: str | None) -> tuple[str, int] | None:
    """Choose the app and container port that serve the preview's domain.

    Only published ports qualify, unless `main` names the app to use.
    """
    ports = [
        (name, port.container_port)
        for name, spec in wanted.apps.items()
        for port in (*spec.ports, *wanted.unnumbered_ports.get(name, ()))
        if port.protocol == "tcp"
        and (name == main if main else port.host_port is not None or port in wanted.unnumbered_ports.get(name, ()))
    ]
    return min(ports, key=lambda entry: entry[1] not in _HTTP_PORTS, default=None)


def make_empty_local_volume(volume: Volume) -> Volume:
    """Return an empty local volume to replace one whose data is on a file server or a node."""
    if volume.type == "ephemeral":
        return volume
    return Volume(
        name=volume.name,
        namespace=volume.namespace,
        size=volume.size,
        labels=volume.labels,
        created_at_s=volume.created_at_s,
    )


def _list_omission_notes(wanted: DesiredObjects) -> Iterator[DeployNote]:
    for name, spec in wanted.apps.items():
        if spec.published_ports or name in wanted.unnumbered_ports:
            yield DeployNote(name, "previews publish no ports")
        for domain in sorted(domain for domain in spec.domains if domain.startswith(WILDCARD)):
            yield DeployNote(domain, "previews have no wildcards")
    shared = {name for name, volume in wanted.volumes.items() if volume.type not in ("local", "ephemeral")}
    for name in sorted(shared | wanted.external):
        yield DeployNote(f"volumes.{name}", "this preview has an empty volume instead")
