"""HTTP requests to the domains of apps, as the nodes that answered them remember them."""

from __future__ import annotations

from msgspec import Struct


class RequestQuery(Struct, frozen=True, kw_only=True):
    """Which requests a node returns.

    Attributes:
        app: the bare name of an app in `namespace`.
        limit: at most this many, the newest ones.
        since_s: those answered after this time, in Unix seconds.
        status: how their status begins: `404`, or `5` for all errors of servers.
    """

    namespace: str
    app: str
    limit: int
    since_s: float = 0.0
    status: str = ""


class HandledRequest(Struct, frozen=True, kw_only=True):
    """A request and its answer.

    Attributes:
        ended_at_s: when the answer was complete, in Unix seconds.
        replica: the id of the container that answered; "" if the proxy itself did.
        response_s: from the request to the first byte of the answer; None if no replica answered.
        duration_s: from the request to the end of the answer.
        sent_bytes: the size of the answer.
        complete: whether the client got the whole answer.
    """

    ended_at_s: float
    client: str
    method: str
    domain: str
    path: str
    status: int
    replica: str
    response_s: float | None
    duration_s: float
    sent_bytes: int
    protocol: str
    agent: str
    complete: bool
