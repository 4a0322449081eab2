"""Parses Traefik labels and groups them by router, service and middleware, as Traefik does. Pure.

Traefik drops a router or middleware that two containers define differently, and drops all of a container's labels if it
cannot parse one of them.
"""

import re
from collections.abc import Iterable, Mapping

from msgspec import Struct

from api.formats.compose.traefik.rules import NotCarried
from api.formats.compose.traefik.static_config import TRUE, StaticConfig

Options = Mapping[str, str]
Middlewares = Mapping[str, Options]
"""The options of each middleware, such as ``basicauth.users``, keyed by middleware name."""
_KNOWN_LABEL = re.compile(r"traefik\.http\.(routers|services|middlewares|serverstransports)\.[^.]+\..+", re.IGNORECASE)


class LabelDefinitions(Struct, frozen=True):
    """The definitions in all services' Traefik labels combined. Any router may use any of the `middlewares`.

    `has_route_rules` says whether the cluster supports headers, CORS, rate limits and patterns on routes.
    """

    middlewares: Middlewares
    conflicting_routers: frozenset[str]
    has_route_rules: bool


def is_true(value: str) -> bool:
    return bool(value) and value.lower() in TRUE


def split_comma_list(value: str) -> list[str]:
    return list(filter(None, map(str.strip, value.split(","))))


def unescape_dollars(value: str) -> str:
    """Replace ``$$`` with ``$``, undoing the escaping by `docker compose config`."""
    return value.replace("$$", "$")


def is_traefik_enabled(labels: Mapping[str, str], static: StaticConfig) -> bool:
    """Return whether Traefik is enabled for the service that has these labels."""
    given = [is_true(value) for label, value in labels.items() if label.lower() == "traefik.enable"]
    return all(given) if given else static.exposes_by_default


def reject_unknown_labels(labels: Mapping[str, str]) -> None:
    """Raise NotCarried for an unknown `traefik.http` label, which may be a misspelled access restriction."""
    for label in labels:
        if label.lower().startswith("traefik.http.") and not _KNOWN_LABEL.fullmatch(label):
            raise NotCarried(f"the label `{label}` is unknown")


def group_options_by_name(labels: Mapping[str, str], kind: str) -> dict[str, dict[str, str]]:
    """Group the labels of a `kind`, such as ``http.routers``, into options by name. Names are case-insensitive."""
    prefix = f"traefik.{kind}."
    names: dict[str, str] = {}
    found: dict[str, dict[str, str]] = {}
    for label, value in sorted(labels.items()):
        if label.lower().startswith(prefix):
            name, _, option = label[len(prefix) :].partition(".")
            found.setdefault(names.setdefault(name.lower(), name), {})[option.lower()] = value
    return found


def read_label_definitions(
    services: Iterable[Mapping[str, str]], static: StaticConfig, *, has_route_rules: bool
) -> LabelDefinitions:
    """Collect the middlewares and conflicting routers of all services. `services` holds each service's labels."""
    middlewares: dict[str, Options] = {}
    routers: dict[str, Options] = {}
    conflicting = set()
    for labels in (each for each in services if is_traefik_enabled(each, static)):
        for name, options in group_options_by_name(labels, "http.middlewares").items():
            if middlewares.setdefault(name, options) != options:
                middlewares[name] = {}
        for name, options in group_options_by_name(labels, "http.routers").items():
            known = routers.setdefault(name, options)
            # A router that names no service targets its own container, so the two definitions differ.
            if known is not options and (known != options or "service" not in options):
                conflicting.add(name)
    return LabelDefinitions(middlewares, frozenset(conflicting), has_route_rules)
