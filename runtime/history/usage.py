"""What nodes, apps and containers have used in the last hours. Each node keeps the figures of its own containers."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

Grouping = Literal["node", "app", "container"]


class UsageQuery(Struct, frozen=True, kw_only=True):
    """Which figures a node returns.

    Attributes:
        since_s, until_s: Unix seconds.
        step_s: the length of the intervals over which figures are averaged. They begin at its multiples.
        app: the bare name of an app or job in `namespace`; "" for all.
    """

    by: Grouping
    since_s: float
    until_s: float
    step_s: int
    namespace: str = ""
    app: str = ""


class Usage(Struct, frozen=True, kw_only=True):
    """Mean values of successive intervals. None: there is no figure.

    Attributes:
        cpu: cores in use.
        memory: bytes in use.
        received, sent: bytes per second.
        connections: TCP connections accepted per second.
        requests: HTTP requests per second to the domains of apps that the node has answered: of all apps, of one, or
            those that it has led to one container, which may be on another node.
        errors: those among them with status 5xx.
        response: seconds until their answers, of all requests of a second together.
    """

    cpu: list[float | None]
    memory: list[float | None]
    received: list[float | None]
    sent: list[float | None]
    connections: list[float | None]
    requests: list[float | None] = []
    errors: list[float | None] = []
    response: list[float | None] = []


class UsageSeries(Struct, frozen=True, kw_only=True):
    """The usage of a node, of an app's containers on one node, or of a container.

    Attributes:
        name: the node's id, the key of the app or job, or the container's id.
        namespace: that of the app or job; "" for nodes.
        app: the key of the container's app or job; "" for nodes.
    """

    name: str
    usage: Usage
    namespace: str = ""
    app: str = ""
