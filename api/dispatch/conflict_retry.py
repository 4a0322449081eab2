"""Runs a request's handler, and retries it if a concurrent write changed the rows it read (see optimistic_write.py)."""

import random
from contextlib import nullcontext

import trio

from api import seeded_random
from api.dispatch.call import Call
from api.dispatch.optimistic_write import OptimisticWrite
from api.http.errors import Overtaken, Unavailable
from api.http.responses import RawResponse, Response, StreamedResponse
from api.resources.route_side_effects import commits_once
from consensus.encoding.expansion_limits import limit_request_expansion

FIRST_BACKOFF_S = 0.01
MAX_BACKOFF_S = 0.25


async def run_with_conflict_retry(call: Call) -> Response | RawResponse | StreamedResponse:
    """Run the handler, retrying after write conflicts, and return its result.

    Raises the handler's errors, or `Unavailable` if the conflicts persist.
    """
    # An atomic batch is retried as a whole.
    if call.is_in_atomic_batch_or_dry_run or not commits_once(call.route):
        return await call.route.handler(call)
    result = await _try_handler_once(call)
    deadline_s, backoff_s = trio.current_time() + call.deps.settings.propose_timeout_s, FIRST_BACKOFF_S
    while result is None:
        if trio.current_time() >= deadline_s:
            raise Unavailable("other requests keep changing the same object; nothing was done, so try again")
        # Without jitter, all losers would collide again, and those on the leader would always win.
        await trio.sleep(random.uniform(0, backoff_s))
        backoff_s = min(2 * backoff_s, MAX_BACKOFF_S)
        # A lost response is rebuilt in one run, which must draw the same random values as this one.
        with seeded_random.restart_sequence(), nullcontext() if call.route.body is None else limit_request_expansion():
            result = await _try_handler_once(call)
    await call.confirm_state_current()
    return result


async def _try_handler_once(call: Call) -> Response | RawResponse | StreamedResponse | None:
    """Run the handler once. Return None if it lost a write conflict, and so changed nothing."""
    warnings, image_warnings = len(call.warnings), len(call.image_warnings)
    call.decision = OptimisticWrite()
    try:
        return await call.route.handler(call)
    except* Overtaken:
        del call.warnings[warnings:], call.image_warnings[image_warnings:]
    finally:
        call.decision = None
    return None
