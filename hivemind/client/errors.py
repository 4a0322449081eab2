"""The errors of all calls.

ClientError
├── ServerUnreachable   no server answered
│   └── UntrustedServer one answered, but did not prove that it is a node of the pinned cluster
├── UnexpectedAnswer    the answer does not fit its model
└── ApiError            the API answered with an error: status, code and message
"""

from __future__ import annotations

from collections.abc import Mapping


class ClientError(Exception):
    """Base class of the client's errors."""


class ServerUnreachable(ClientError):
    """No connection, or it broke before the answer. In the second case a write may have taken effect.

    Attributes:
        refused: whether there was no connection.
    """

    def __init__(self, message: str, *, refused: bool = False) -> None:
        super().__init__(message)
        self.refused = refused


class UntrustedServer(ServerUnreachable):
    """The server did not prove that it is a node of the cluster whose CA is pinned. It has received no request."""

    def __init__(self, message: str) -> None:
        super().__init__(message, refused=True)


def untrusted(server: str, error: BaseException) -> UntrustedServer | None:
    """The error for a failed connection to a pinned cluster; None unless the TLS handshake was the cause."""
    import ssl

    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return UntrustedServer(f"{server} has no valid certificate of the pinned CA: {cause.verify_message}")
    if cause is not None and cause.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return UntrustedServer(f"{server} does not use TLS, and a pinned cluster is never contacted over plain HTTP")
    return None


def perhaps_tls(server: str, reason: str) -> str:
    """`reason`, why the answer of `server` was not HTTP, with the most frequent cause."""
    return f"{reason} Does it use TLS? Then its URL starts with https://" if server.startswith("http://") else reason


class UnexpectedAnswer(ClientError):
    """A field of the answer is missing or has another type."""


class ApiError(ClientError):
    """The API answered with ``"success": false``.

    Attributes:
        after_s: when the server wants to be asked again.
        headers: those of the response.
    """

    def __init__(
        self, status: int, code: str, message: str, after_s: float = 0.0, headers: Mapping[str, str] = {}
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.message = message
        self.after_s = after_s
        self.headers = headers

    @property
    def stale(self) -> bool:
        """Whether the node's state may be out of date, so that a 404, for example, is unconfirmed."""
        return is_stale(self.headers)


def is_stale(headers: Mapping[str, str]) -> bool:
    """Whether a response comes from a state that may be out of date. Nodes before 0.6.0 only name no leader."""
    return headers.get("X-Hivemind-Stale") == "true" or headers.get("X-Hivemind-Leader") == ""
