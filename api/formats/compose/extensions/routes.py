"""Builds the HTTP routes of compose services, from `x-hivemind` or else from Traefik labels. Pure."""

import re
from collections.abc import Collection, Mapping
from typing import Any

from msgspec import Struct, inspect
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import ComposeContent, DeployNote, convert_or_note
from api.formats.compose.loader.value_parsers import FLAGS
from api.formats.compose.model import ComposeService
from api.formats.compose.traefik.static_config import StaticConfig, read_static_config
from api.http.body_values import get_cached_type_info
from consensus.model.app_spec import AppSpec, Port
from consensus.model.http_route import HttpRoute, parse_route_shorthand
lazy from api.formats.compose.traefik import routers as traefik
lazy from api.formats.compose.traefik.exposure_check import (
    RouterRequestMatch,
    TranslatedRoute,
    restrict_overlapping_routes,
)
lazy from api.formats.compose.traefik.labels import read_label_definitions

EXTENSION = "x-hivemind"
SCHEDULE_FIELDS = (
    "schedule",
    "time_zone",
    "concurrency_policy",
    "starting_deadline",
    "timeout",
    "backoff_limit",
    "retry_delay",
    "history",
)
"""The job fields that a service may set under `x-hivemind`; see `schedules`."""
_INTEGER = re.compile(r"[-+]?[0-9](_?[0-9]){0,17}")
_DECIMAL = re.compile(r"[-+]?[0-9]{0,18}\.[0-9]+")


class _ServiceExtension(Struct, frozen=True, forbid_unknown_fields=True):
    """A service's `x-hivemind` settings. A string in `routes` is the short form of a route."""

    routes: list[HttpRoute | str] | None = None
    durable_responses: bool = False
    image_updates: Any = None
    database: Any = None
    without_copy: Any = None
    schedule: Any = None
    time_zone: Any = None
    concurrency_policy: Any = None
    starting_deadline: Any = None
    timeout: Any = None
    backoff_limit: Any = None
    retry_delay: Any = None
    history: Any = None
    progress_deadline: Any = None


class AppsWithRoutes(Struct, frozen=True):
    """Apps with their routes, and the secrets that hold the routes' basic auth users."""

    apps: dict[str, AppSpec]
    secrets: dict[str, ComposeContent]


def add_routes_to_apps(
    services: Mapping[str, Mapping[str, Any]],
    apps: Mapping[str, AppSpec],
    notes: list[DeployNote],
    *,
    proxies: Mapping[str, ComposeService],
    contents: Mapping[str, ComposeContent],
    proxy: str = "",
    has_route_rules: bool = True,
    unselected: Collection[str] = (),
) -> AppsWithRoutes:
    """Add routes to a stack's apps, and collect the secrets that the routes need.

    Args:
        services: the raw services from the file. Services without an app are ignored.
        apps: the apps, keyed by service name.
        proxies: the services that run Traefik.
        contents: the project's configs and secrets, which may include Traefik's configuration.
        proxy: the app that runs Traefik for the cluster, or "". If set, labels are left to that app and create no
            routes.
        has_route_rules: whether the cluster's feature level supports route rules.
        unselected: the services that this deploy leaves unchanged. Their labels still affect other services' routes.
    """
    result, secrets = dict(apps), dict[str, ComposeContent]()
    static, refusals = _read_traefik_config(proxies, contents)
    declared = read_label_definitions((app.labels for app in apps.values()), static, has_route_rules=has_route_rules)
    claims: list[RouterRequestMatch] = []
    translated: list[TranslatedRoute] = []
    for name, app in apps.items():
        place = f"services.{name}"
        extension = coerce_scalars(services[name].get(EXTENSION) or {})
        given = convert_or_note(extension, _ServiceExtension, f"{place}.{EXTENSION}", notes)
        if given is None:
            continue
        if given.routes is not None:
            routes = [
                _translate_route(each, f"{place}.{EXTENSION}.routes[{i}]", notes) for i, each in enumerate(given.routes)
            ]
            result[name] = _attach_routes(app, [route for route in routes if route is not None])
            continue
        ports = [port.container_port for port in app.ports if port.protocol == "tcp"]
        labelled = traefik.translate_labels_to_routes(
            name, app.labels, ports, declared, static, is_proxy=name in proxies
        )
        if proxy and labelled.routes:
            notes.append(DeployNote(f"{place}.labels", f"make no routes: app {proxy!r} runs Traefik"))
            continue
        claims += labelled.claims
        if name in proxies:
            # Traefik's other labels configure its dashboard, or apply to all domains.
            notes += traefik.warn_about_foreign_routers(name, labelled)
            continue
        notes += [
            note for note in labelled.notes if note.message != traefik.ONLY_REDIRECTS_WARNING or not labelled.routes
        ]
        routers = {claim.where: claim for claim in labelled.claims}
        for key, route in labelled.routes.items():
            where = labelled.routers[key]
            translated.append(TranslatedRoute(route, routers[where], tuple(labelled.details.get((where, key), ()))))
        if name not in unselected:
            secrets |= {secret: ComposeContent(content=lines) for secret, lines in labelled.secrets.items()}
    if not translated:
        return AppsWithRoutes(result, secrets)
    notes += refusals
    by_service: dict[str, list[HttpRoute]] = {}
    for each in restrict_overlapping_routes(translated, claims, notes):
        by_service.setdefault(each.router.service, []).append(each.route)
    result |= {name: _attach_routes(apps[name], routes) for name, routes in by_service.items()}
    return AppsWithRoutes(_drop_traefik_services(result, proxies.keys() & apps.keys(), notes), secrets)


def coerce_scalars(value: Any, kind: inspect.Type | None = None) -> Any:
    """Convert the strings in `value` to numbers and booleans wherever the type `kind` expects those.

    Scalars in compose files are parsed as strings, and so are the values of variables.
    """
    kind = kind or get_cached_type_info(_ServiceExtension)
    for each in kind.types if isinstance(kind, inspect.UnionType) else (kind,):
        match each, value:
            case inspect.StructType(fields=fields), dict():
                kinds = {field.encode_name: field.type for field in fields}
                return {name: coerce_scalars(item, kinds.get(name, inspect.AnyType())) for name, item in value.items()}
            case inspect.ListType(item_type=item_kind) | inspect.VarTupleType(item_type=item_kind), list():
                return [coerce_scalars(item, item_kind) for item in value]
            case inspect.BoolType(), str() if value.lower() in FLAGS:
                return FLAGS[value.lower()]
            case inspect.IntType(), str() if _INTEGER.fullmatch(value):
                return int(value)
            case inspect.FloatType(), str() if _DECIMAL.fullmatch(value):
                return float(value)
    return value


def _read_traefik_config(
    proxies: Mapping[str, ComposeService], contents: Mapping[str, ComposeContent]
) -> tuple[StaticConfig, list[DeployNote]]:
    """Return the static configuration of the compose file's Traefik service, and a list of errors.

    The errors are to be reported if its labels are translated into routes.
    """
    for name, service in proxies.items():
        try:
            if len(proxies) > 1:
                raise ValueError("the file has more than one")
            return read_static_config(service, contents), []
        except ValueError as error:
            message = f"Traefik may protect the services, and {error}; set their routes by `x-hivemind: {{routes: …}}`"
            return StaticConfig(), [DeployNote(f"services.{name}", message, refused=True)]
    return StaticConfig(), []


def _translate_route(given: HttpRoute | str, place: str, notes: list[DeployNote]) -> HttpRoute | None:
    if isinstance(given, HttpRoute):
        return given
    try:
        fields = parse_route_shorthand(given)
    except ValueError as error:
        notes.append(DeployNote(place, str(error), refused=True))
        return None
    return convert_or_note(fields, HttpRoute, place, notes)


def _attach_routes(app: AppSpec, routes: list[HttpRoute]) -> AppSpec:
    """Return `app` with `routes`, adding any port that a route targets but the app does not declare."""
    known = {port.container_port for port in app.ports if port.protocol == "tcp"}
    new = sorted({route.port for route in routes if isinstance(route.port, int)} - known)
    return replace(app, routes=routes, ports=[*app.ports, *map(Port, new)])


def _drop_traefik_services(
    apps: Mapping[str, AppSpec], left_out: set[str], notes: list[DeployNote]
) -> dict[str, AppSpec]:
    """Remove the Traefik services in `left_out`, and all dependencies on them.

    The nodes' built-in proxy serves the domains, on the ports that Traefik would bind.
    """
    for name in sorted(left_out):
        notes.append(DeployNote(f"services.{name}", "left out: every node serves the domains in the labels itself"))
    names = {apps[name].name for name in left_out}
    return {
        name: replace(app, depends_on=[each for each in app.depends_on if each.app not in names])
        for name, app in apps.items()
        if name not in left_out
    }
