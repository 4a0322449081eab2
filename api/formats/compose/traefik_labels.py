"""Groups the labels of Traefik by router, service and middleware, as Traefik does. Pure.

Traefik drops a router or middleware that two containers define differently, and all labels of a container if it cannot
read one of them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from msgspec import Struct

from api.formats.compose.traefik_rules import NotCarried
from api.formats.compose.traefik_static import TRUE, Static

Options = Mapping[str, str]
Middlewares = Mapping[str, Options]
"""The options of each middleware by its name, such as ``basicauth.users``."""
_KNOWN = re.compile(r"traefik\.http\.(routers|services|middlewares|serverstransports)\.[^.]+\..+", re.IGNORECASE)


class Declared(Struct, frozen=True):
    """What the labels of all services declare together. Any router may name any of the `middlewares`.

    `has_route_rules`: whether the cluster's routes can have headers, CORS, rate limits and patterns.
    """

    middlewares: Middlewares
    conflicting_routers: frozenset[str]
    has_route_rules: bool


def is_true(value: str) -> bool:
    return bool(value) and value.lower() in TRUE


def split_list(value: str) -> list[str]:
    return list(filter(None, map(str.strip, value.split(","))))


def unescape_dollars(value: str) -> str:
    """`docker compose config` writes a dollar sign as two."""
    return value.replace("$$", "$")


def is_enabled(labels: Mapping[str, str], static: Static) -> bool:
    """Return whether Traefik reads these labels of a service."""
    given = [is_true(value) for label, value in labels.items() if label.lower() == "traefik.enable"]
    return all(given) if given else static.exposes_by_default


def check_labels(labels: Mapping[str, str]) -> None:
    """Raise NotCarried for a misspelled label, which may have been meant to protect the service."""
    for label in labels:
        if label.lower().startswith("traefik.http.") and not _KNOWN.fullmatch(label):
            raise NotCarried(f"the label `{label}` is unknown")


def read_named(labels: Mapping[str, str], kind: str) -> dict[str, dict[str, str]]:
    """Return the options of a `kind` such as ``http.routers``, by name. Names that differ only in case are the same."""
    prefix = f"traefik.{kind}."
    names: dict[str, str] = {}
    found: dict[str, dict[str, str]] = {}
    for label, value in sorted(labels.items()):
        if label.lower().startswith(prefix):
            name, _, option = label[len(prefix) :].partition(".")
            found.setdefault(names.setdefault(name.lower(), name), {})[option.lower()] = value
    return found


def read_declared(services: Iterable[Mapping[str, str]], static: Static, *, has_route_rules: bool) -> Declared:
    """Read what the labels of all services declare. `services`: the labels of each one."""
    middlewares: dict[str, Options] = {}
    routers: dict[str, Options] = {}
    conflicting = set()
    for labels in (each for each in services if is_enabled(each, static)):
        for name, options in read_named(labels, "http.middlewares").items():
            if middlewares.setdefault(name, options) != options:
                middlewares[name] = {}
        for name, options in read_named(labels, "http.routers").items():
            known = routers.setdefault(name, options)
            # A router that names no service has that of its own container.
            if known is not options and (known != options or "service" not in options):
                conflicting.add(name)
    return Declared(middlewares, frozenset(conflicting), has_route_rules)
