"""The exceptions raised by the API client.

ClientError
├── ServerUnreachable   no server responded
│   └── UntrustedServer a server responded, but did not prove that it is a node of the pinned cluster
├── UnexpectedAnswer    the response does not match its expected type
└── ApiError            the API returned an error: status, code and message
"""

from collections.abc import Mapping, Sequence
from typing import Any
lazy import ssl


class ClientError(Exception):
    """Base class of the client's errors."""


class ServerUnreachable(ClientError):
    """The connection could not be made, or it broke before the response arrived.

    If it broke, a write may have taken effect.

    Attributes:
        refused: True if no connection was made.
    """

    def __init__(self, message: str, *, refused: bool = False) -> None:
        super().__init__(message)
        self.refused = refused


class UntrustedServer(ServerUnreachable):
    """The server did not prove that it belongs to the cluster whose CA is pinned. No request was sent to it."""

    def __init__(self, message: str) -> None:
        super().__init__(message, refused=True)


def untrusted(server: str, error: BaseException) -> UntrustedServer | None:
    """Convert a failed TLS handshake with a pinned cluster to `UntrustedServer`. Return None for other errors."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return UntrustedServer(f"{server} has no valid certificate of the pinned CA: {cause.verify_message}")
    if cause is not None and cause.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return UntrustedServer(f"{server} does not use TLS, and a pinned cluster is never contacted over plain HTTP")
    return None


def perhaps_tls(server: str, reason: str) -> str:
    """Append a hint about TLS to the error text `reason`, if `server` is an http:// URL.

    Using http:// with a TLS server is the most common cause of a response that is not valid HTTP.
    """
    return f"{reason} Does it use TLS? Then its URL starts with https://" if server.startswith("http://") else reason


class UnexpectedAnswer(ClientError):
    """A field of the response is missing or has the wrong type."""


class ApiError(ClientError):
    """The API returned an error response (``"success": false``).

    Attributes:
        after_s: the seconds to wait before a retry, from the Retry-After header.
        headers: the response headers.
        next_steps: the ways forward if the request needs a person's decision, as the API sent them.
    """

    def __init__(
        self,
        status: int,
        code: str,
        message: str,
        after_s: float = 0.0,
        headers: Mapping[str, str] = {},
        next_steps: Sequence[Mapping[str, Any]] = (),
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.message = message
        self.after_s = after_s
        self.headers = headers
        self.next_steps = next_steps

    @property
    def stale(self) -> bool:
        """Whether the node's state may be out of date. If so, an error such as a 404 may be wrong."""
        return is_stale(self.headers)


def is_stale(headers: Mapping[str, str]) -> bool:
    """Return whether a response may be based on stale state.

    Nodes before 0.6.0 signal this only with an empty leader header.
    """
    return headers.get("X-Hivemind-Stale") == "true" or headers.get("X-Hivemind-Leader") == ""
