"""Queries and results for the recent resource usage of nodes, apps and containers.

Each node keeps the last few hours of metrics for its own containers.
"""

from typing import Literal

from msgspec import Struct

Grouping = Literal["node", "app", "container"]


class UsageQuery(Struct, frozen=True, kw_only=True):
    """A query for a node's usage history.

    Attributes:
        since_s, until_s: the time range in Unix seconds.
        step_s: the length of the intervals over which metrics are averaged. Intervals begin at multiples of this
            length.
        namespace: only the apps and jobs of this namespace; "" for all. Before 0.9.0, nodes ignore it without `app`.
        app: the bare name of an app or job in `namespace`; "" for all.
    """

    by: Grouping
    since_s: float
    until_s: float
    step_s: int
    namespace: str = ""
    app: str = ""


class Usage(Struct, frozen=True, kw_only=True):
    """Usage metrics, each as a list of means over consecutive intervals. None means that there is no data.

    Attributes:
        cpu: cores in use.
        memory: bytes in use.
        received, sent: bytes per second.
        connections: TCP connections accepted per second.
        requests: HTTP requests per second that the node handled for the domains of apps. Depending on the query, this
            covers all apps, one app, or the requests routed to one container, which may be on another node.
        errors: the requests per second that ended with status 5xx.
        response: the total response time, in seconds, of all requests in one second.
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
        namespace: the namespace of the app or job; "" for nodes.
        app: the key of the container's app or job; "" for nodes.
    """

    name: str
    usage: Usage
    namespace: str = ""
    app: str = ""
