"""State shared by the API clients of one long CLI command, so that it survives a node outage. Does no I/O."""

from collections.abc import Callable, Mapping, Sequence

from hivemind.client.errors import ApiError, ServerUnreachable, UntrustedServer, is_stale

OUTAGE_S = 300.0
"""How long a command waits for an unreachable cluster. This is long enough for a machine to reboot."""
_INDEX = "X-Hivemind-Index"


class Continuity:
    """Tracks a command's contact with the cluster, so that it can wait out outages and never read older state.

    Both behaviours begin only after the command has received its first up-to-date response. Until then, the command
    fails quickly in an outage, and may read stale state.

    Attributes:
        report: called with messages for the user.
        list_spares: returns other nodes of the cluster to fail over to.
        has_contact: whether a node has sent an up-to-date response, and no request has given up since.
        server: the node that sent the latest up-to-date response.
        index: the highest Raft log index in any up-to-date response.
    """

    def __init__(self, report: Callable[[str], None], list_spares: Callable[[], Sequence[str]] = tuple) -> None:
        self.report = report
        self.list_spares = list_spares
        self.has_contact = False
        self.server: str | None = None
        self.index = 0
        self._has_warned = False

    def record(self, server: str, headers: Mapping[str, str]) -> None:
        """Record the node and log index of a response that the command accepts.

        Warn once if the node has no leader.
        """
        if not is_stale(headers):
            if (index := read_index(headers)) is not None:
                self.has_contact, self.server, self.index = True, server, max(self.index, index)
        elif not self._has_warned and not headers.get("X-Hivemind-Leader"):
            self._has_warned = True
            self.report(f"warning: {server} has no leader, so its state may be stale")


def read_index(headers: Mapping[str, str]) -> int | None:
    """Return a response's Raft log index, or None if the response came from a proxy rather than a node."""
    text = headers.get(_INDEX, "")
    return int(text) if text.isdecimal() else None


def is_outage(error: ApiError | ServerUnreachable) -> bool:
    """Return whether the node is down or stale, as opposed to unable to serve this one request."""
    if isinstance(error, ServerUnreachable):
        return not isinstance(error, UntrustedServer)
    return error.stale or (error.status in (502, 503, 504) and read_index(error.headers) is None)


def is_rate_limit(error: ApiError) -> bool:
    """Return whether the error is a rate limit, as opposed to a login lockout, which also has status 429."""
    return error.status == 429 and error.headers.get("X-RateLimit-Remaining") == "0"
