"""Generates the HAProxy stick table and rules for a route's per-client rate limit. Does no I/O.

HAProxy's built-in rates are sliding windows, which have no separate burst size. These rules instead implement a token
bucket with the generic cell rate algorithm (GCRA): the table stores the time at which each client's bucket is full
again. Table values have 32 bits, so times are in ticks, modulo 2³².
"""

import hashlib
import math
from collections.abc import Iterator

from consensus.model.rate_limit import RateLimit
from runtime.proxy.route_targets import RouteTarget

_TICKS_PER_REQUEST = 100
_MASK = 2**32 - 1


def make_stick_table_name(target: RouteTarget) -> str:
    """Return the name of the backend that holds the target's stick table.

    The name has no colon, so request metrics do not attribute the backend to an app.
    """
    return f"rate-{hashlib.blake2s(target.name.encode(), digest_size=16).hexdigest()}"


def render_stick_table(limit: RateLimit) -> str:
    return (
        "stick-table type ipv6 size 100k expire"
        f" {math.ceil((limit.bucket_capacity + 1) * limit.token_refill_interval_s)}s store gpt0"
    )


def render_rate_limit_rules(target: RouteTarget, limit: RateLimit) -> Iterator[str]:
    """Yield the rate limit rules for the target's backend."""
    # HAProxy 2.6 has three counters. Basic authentication uses 0, tunnels use 1, and the cluster's login uses 2.
    counter = 0 if target.route.login_groups else 2
    tick_us = max(1, int(limit.token_refill_interval_s * 1e6 / _TICKS_PER_REQUEST))
    cost = max(1, round(limit.token_refill_interval_s * 1e6 / tick_us))
    # Traefik admits a request that is up to half an interval early.
    most_debt = (limit.bucket_capacity - 1) * cost + cost // 2
    # Larger debts are wrapped-around times in the past. The extra second allows for clock skew between threads.
    horizon = most_debt + cost + 1_000_000 // tick_us
    yield f"http-request track-sc{counter} src table {make_stick_table_name(target)}"
    yield f"http-request set-var(txn.tick) date(0,us),div({tick_us})"
    yield f"http-request set-var(txn.debt) sc_get_gpt0({counter}),sub(txn.tick),and({_MASK})"
    is_full = f"{{ sc_get_gpt0({counter}) eq 0 }} || {{ var(txn.debt) -m int gt {horizon} }}"
    yield f"http-request set-var(txn.debt) int(0) if {is_full}"
    refusal = (
        'content-type text/plain string "Too many requests.\\n"'
        f" hdr Retry-After {math.ceil(limit.token_refill_interval_s)}"
    )
    yield f"http-request return status 429 {refusal} if {{ var(txn.debt) -m int gt {most_debt} }}"
    yield f"http-request sc-set-gpt0({counter}) var(txn.debt),add(txn.tick),add({cost}),and({_MASK})"
