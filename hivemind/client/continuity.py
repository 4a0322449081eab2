"""What the clients of one long command share, so that it survives an outage of its node; no I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from hivemind.client.errors import ApiError, ServerUnreachable, UntrustedServer, is_stale

OUTAGE_S = 300.0
"""How long a command waits for its cluster: enough for the reboot of a machine."""
_INDEX = "X-Hivemind-Index"


class Continuity:
    """Once a command has had a current response, its requests wait through outages and accept no older state.

    A command that begins during an outage fails quickly, and may read stale state.

    Attributes:
        report: gets remarks for the user.
        list_spares: returns further nodes of the cluster.
        has_contact: whether a node has sent a current response, and no request has given up since.
        server: the node that has sent the last one.
        index: the highest log index in such a response.
    """

    def __init__(self, report: Callable[[str], None], list_spares: Callable[[], Sequence[str]] = tuple) -> None:
        self.report = report
        self.list_spares = list_spares
        self.has_contact = False
        self.server: str | None = None
        self.index = 0
        self._has_warned = False

    def record(self, server: str, headers: Mapping[str, str]) -> None:
        """Note a response that the command uses."""
        if not is_stale(headers):
            if (index := read_index(headers)) is not None:
                self.has_contact, self.server, self.index = True, server, max(self.index, index)
        elif not self._has_warned and not headers.get("X-Hivemind-Leader"):
            self._has_warned = True
            self.report(f"warning: {server} has no leader, so its state may be stale")


def read_index(headers: Mapping[str, str]) -> int | None:
    """Return the log index of a response; None if it comes from a proxy, and not from a node."""
    text = headers.get(_INDEX, "")
    return int(text) if text.isdecimal() else None


def is_outage(error: ApiError | ServerUnreachable) -> bool:
    """Return whether the node is down or stale, as opposed to unable to serve this one request."""
    if isinstance(error, ServerUnreachable):
        return not isinstance(error, UntrustedServer)
    return error.stale or (error.status in (502, 503, 504) and read_index(error.headers) is None)


def is_rate_limit(error: ApiError) -> bool:
    """Return whether a budget is used up. A lockout after wrong passwords has the same status."""
    return error.status == 429 and error.headers.get("X-RateLimit-Remaining") == "0"
