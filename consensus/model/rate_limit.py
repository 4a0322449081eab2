"""Per-client rate limits for HTTP routes."""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

_MAX_REQUESTS = 1_000_000
_MAX_REFILL_S = 20 * 86400
"""HAProxy keeps stick table entries for less than 25 days."""
_Requests = Annotated[int, Meta(ge=1, le=_MAX_REQUESTS)]


class RateLimit(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A token bucket for each client address on each node. Requests over the limit get status 429.

    Attributes:
        requests: how many requests a client may send in each `period`, on average.
        period: the time to which `requests` refers.
        burst: how many requests a client may send at once; by default `requests`.
    """

    requests: _Requests
    period: Duration = "1s"
    burst: _Requests | None = None

    @property
    def token_refill_interval_s(self) -> float:
        """The time in which one token is added to a client's bucket."""
        return duration_s(self.period) / self.requests

    @property
    def bucket_capacity(self) -> int:
        return self.requests if self.burst is None else self.burst

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        found = list(duration_problems(self, ("period",), positive=("period",)))
        for name, count in (("requests", self.requests), ("burst", self.bucket_capacity)):
            if not 1 <= count <= _MAX_REQUESTS:
                found.append((name, f"expected 1 to {_MAX_REQUESTS}, got {count}"))
        yield from found
        if not found and self.bucket_capacity * self.token_refill_interval_s > _MAX_REFILL_S:
            yield "period", f"expected a limit that allows a whole burst again within 20d, got {self.period}"
