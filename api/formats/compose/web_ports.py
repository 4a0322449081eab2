"""Suggests the services and ports of a compose project that a domain could be routed to. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any

from api.interfaces.inspection_types import WebPort

HTTP_PORTS = (80, 8080, 8000, 3000, 5000)
"""Common HTTP ports, in order of preference."""
_NON_HTTP_PORTS = frozenset({22, 25, 53, 443, 465, 587, 1433, 1883, 3306, 5432, 5672, 6379, 9229, 11211, 27017})


def list_web_ports(document: Mapping[str, Any]) -> list[WebPort]:
    """Return a loaded project's likely HTTP ports, the most likely first, or [] if it already has routes."""
    services = document["services"]
    if any(map(_has_routes, services.values())):
        return []
    found = dict.fromkeys(
        WebPort(name.lower(), port) for name, each in services.items() for port in _list_container_tcp_ports(each)
    )
    ranks = {port: rank for rank, port in enumerate(HTTP_PORTS)}
    ports = (each for each in found if each.port not in _NON_HTTP_PORTS)
    return sorted(ports, key=lambda each: (each.service != "web", ranks.get(each.port, len(ranks))))[:20]


def _has_routes(service: Mapping[str, Any]) -> bool:
    own = service.get("x-hivemind")
    has_labels = any(label.startswith("traefik.http.routers.") for label in service.get("labels") or ())
    return has_labels or (isinstance(own, dict) and bool(own.get("routes")))


def _list_container_tcp_ports(service: Mapping[str, Any]) -> Iterator[int]:
    published = (each.get("target") for each in service.get("ports") or () if each.get("protocol", "tcp") == "tcp")
    for text in (str(each).removesuffix("/tcp") for each in (*published, *(service.get("expose") or ()))):
        if text.isascii() and text.isdecimal() and len(text) <= 5:
            yield int(text)
