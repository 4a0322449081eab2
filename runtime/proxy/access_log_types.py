"""Types for querying a node's access log of HTTP requests to app domains."""

from msgspec import Struct


class RequestQuery(Struct, frozen=True, kw_only=True):
    """A filter for a node's access log.

    Attributes:
        app: the unqualified name of an app in `namespace`.
        limit: the maximum number of requests to return; the newest are kept.
        since_s: only return requests that completed after this time, in Unix seconds.
        status: a prefix of the status code, such as `404`, or `5` for all server errors.
    """

    namespace: str
    app: str
    limit: int
    since_s: float = 0.0
    status: str = ""


class HandledRequest(Struct, frozen=True, kw_only=True):
    """An access log entry: one HTTP request and its response.

    Attributes:
        ended_at_s: when the response was complete, in Unix seconds.
        replica: the ID of the container that responded; "" if the proxy itself did.
        response_s: the time to the first byte of the response; None if no replica responded.
        duration_s: the time from the request to the end of the response.
        sent_bytes: the size of the response.
        complete: whether the client received the whole response.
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
