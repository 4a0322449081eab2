"""Adds up what the nodes say about the usage of an app. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.namespace import short
from runtime.history.usage import Usage, UsageSeries

Figures = list[float | None]
"""A value for each interval; null: there is none."""


class UsageSum(Struct, frozen=True, kw_only=True):
    """The usage of a node, an app or a container.

    Attributes:
        name: the node's id, the name of the app, or the container's id.
        namespace: empty for nodes.
        app: of containers.
        node_id: of nodes and containers; empty for apps, which may run on several.
        cpu: cores in use.
        memory: bytes in use, without cached files.
        network_rx: bytes received per second.
        network_tx: bytes sent per second.
        connections: TCP connections accepted per second, also those of health checks.
        requests: HTTP requests per second to the domains of apps.
        errors: those among them that got a 5xx response.
        response_time: the average time from a request to its response, in seconds.
    """

    name: str
    namespace: str
    app: str
    node_id: str
    cpu: Figures
    memory: Figures
    network_rx: Figures
    network_tx: Figures
    connections: Figures
    requests: Figures
    errors: Figures
    response_time: Figures


def sum_usage(answers: Mapping[str, Sequence[UsageSeries]]) -> list[UsageSum]:
    """Return the series of all nodes, added up where they have the same name. `answers`: node → its series.

    Nodes also have the requests that they led to containers on others. If those did not answer, they are left out.
    """
    found: dict[tuple[str, str], tuple[str, UsageSeries]] = {}
    for node_id, rows in answers.items():
        for row in rows:
            key = row.namespace, row.name
            before = found.get(key)
            if before is None:
                found[key] = node_id, row
            else:
                found[key] = before[0] if _has_memory(before[1]) else node_id, _add_series(before[1], row)
    known = (found[key] for key in sorted(found))
    return [_make_sum(node_id, row) for node_id, row in known if row.name in (row.app, node_id) or _has_memory(row)]


def _has_memory(row: UsageSeries) -> bool:
    """Return whether the node or container was measured itself."""
    return any(value is not None for value in row.usage.memory)


def _add_series(first: UsageSeries, second: UsageSeries) -> UsageSeries:
    one, other = first.usage, second.usage
    added = {name: _add_figures(getattr(one, name), getattr(other, name)) for name in one.__struct_fields__}
    return replace(first, usage=Usage(**added))


def _make_sum(node_id: str, row: UsageSeries) -> UsageSum:
    of_app, usage = row.name == row.app, row.usage
    return UsageSum(
        name=short(row.name) if of_app else row.name,
        namespace=row.namespace,
        app="" if of_app else short(row.app),
        node_id="" if of_app else node_id,
        cpu=usage.cpu,
        memory=usage.memory,
        network_rx=usage.received,
        network_tx=usage.sent,
        connections=usage.connections,
        requests=usage.requests,
        errors=usage.errors,
        response_time=[
            round(response / requests, 6) if requests and response is not None else None
            for requests, response in zip(usage.requests, usage.response, strict=False)
        ],
    )


def _add_figures(first: Figures, second: Figures) -> Figures:
    if not first or not second:
        return first or second  # a node of an earlier version has no such figures
    return [
        None if one is None and other is None else round((one or 0.0) + (other or 0.0), 6)
        for one, other in zip(first, second, strict=False)
    ]
