"""The API's rate limits: per IP address per minute, and per user or API key per hour.

Reads, writes and new WebSockets have separate budgets, so that watching a cluster never blocks a rollback.
"""

from typing import Literal

from api.auth.identity import Identity
from api.deps import Settings
from api.http.errors import RateLimited
from api.http.sliding_window import RateLimitBudget, SlidingWindowLimiter

MINUTE_S = 60.0
HOUR_S = 3600.0
KEY_BUDGETS_PER_USER = 10
"""All API keys of a user together get this multiple of the per-key budget, so that creating more keys does not bypass
the limit.
"""
EXEMPT_USER_AGENT = "hivemind-client"
"""The User-Agent of the CLI and the bundled clients, whose reads and WebSockets are exempt from the hourly limits. The
dashboard reads through a WebSocket, which is also exempt.
"""
CLIENT_BUDGETS_PER_ADDRESS = 30
"""Once authenticated, the bundled clients get this many times the per-address budget. One waiting CLI command uses most
of a normal budget.
"""
Use = Literal["reads", "writes", "WebSockets"]


def _make_window_limiter(limit: int | None, window_s: float) -> SlidingWindowLimiter | None:
    return None if limit is None else SlidingWindowLimiter(limit, window_s)


class RateLimits:
    """Counts requests against the rate limits. A limit that is None in the settings is not enforced."""

    def __init__(self, settings: Settings) -> None:
        per_minute = settings.requests_per_ip_per_minute
        self._per_ip = _make_window_limiter(per_minute, MINUTE_S)
        self._per_client_ip = _make_window_limiter(per_minute and per_minute * CLIENT_BUDGETS_PER_ADDRESS, MINUTE_S)
        per_hour = settings.requests_per_user_per_hour
        self._per_user = _make_window_limiter(per_hour, HOUR_S)
        self._per_key = _make_window_limiter(per_hour, HOUR_S)
        self._per_key_owner = _make_window_limiter(
            None if per_hour is None else per_hour * KEY_BUDGETS_PER_USER, HOUR_S
        )

    def charge_address(self, address: str, use: Use, now_s: float, *, cost: int = 1) -> RateLimitBudget | None:
        return None if self._per_ip is None else self._per_ip.spend(f"{use} {address}", now_s, cost=cost)

    def move_to_client_budget(self, address: str, use: Use, now_s: float, *, cost: int) -> RateLimitBudget | None:
        """Move a request that `charge_address` has counted to the larger per-address budget for bundled clients."""
        if self._per_ip is None or self._per_client_ip is None:
            return None
        self._per_ip.refund(f"{use} {address}", cost)
        return self._per_client_ip.spend(f"{use} {address}", now_s, cost=cost)

    def charge_identity(self, identity: Identity, use: Use, now_s: float, *, cost: int = 1) -> RateLimitBudget | None:
        """Count a request against the budget of its API key or, without one, against the budget of its user."""
        if self._per_user is None or self._per_key is None or self._per_key_owner is None:
            return None
        if identity.run is not None:
            return None  # Git pushes must not use up the budget of the stack's owner.
        user = f"{use} {identity.user_id}"
        if identity.key_id is None:
            return self._per_user.spend(user, now_s, cost=cost)
        shared = self._per_key_owner.spend(user, now_s, cost=cost)
        if not shared.allowed:
            return shared
        own = self._per_key.spend(f"{use} {identity.key_id}", now_s, cost=cost)
        if not own.allowed:
            # A key that keeps trying must not use up the budget of the other keys.
            self._per_key_owner.refund(user, cost)
        return pick_tighter_budget(own, shared)


def pick_tighter_budget(one: RateLimitBudget | None, other: RateLimitBudget | None) -> RateLimitBudget | None:
    """Return the budget that rejects the request, or else the budget with less remaining."""
    if one is None or other is None:
        return one or other
    return min(one, other, key=lambda budget: (budget.allowed, budget.remaining))


def make_limit_headers(budget: RateLimitBudget, now_s: float) -> dict[str, str]:
    """Return the headers that report a budget. `X-RateLimit-Reset` is unix time in seconds."""
    return {
        "X-RateLimit-Limit": str(budget.limit),
        "X-RateLimit-Remaining": str(budget.remaining),
        "X-RateLimit-Reset": str(round(now_s + budget.reset_s)),
    }


def raise_if_rate_limited(
    budget: RateLimitBudget | None, use: Use, whose: Literal["address", "user or API key"]
) -> None:
    """Raise RateLimited if the budget is exhausted."""
    if budget is not None and not budget.allowed:
        period = "a minute" if whose == "address" else "an hour"
        why = f"Each {whose} has {budget.limit} {use} {period}; the node's setting rate_limit changes that."
        raise RateLimited(budget.retry_after_s, why)
