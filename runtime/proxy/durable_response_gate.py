"""The daemon's side of durable responses: tells HAProxy when the response to a write may be sent.

The Lua script in `durable` holds each response until the daemon confirms that the write is replicated. Workers started
by an earlier daemon use this protocol too, so it must stay compatible:

daemon   ready
proxy    NAMESPACE AGE        the milliseconds since the request was sent to the replica
daemon   confirmed | failed   if neither arrives, the script asks again
"""

import math
import re
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog
import trio

from runtime.supervision.error_boundary import catch_and_report
from runtime.volumes.mirrors.barrier import NotConfirmed

log = structlog.get_logger()

MAX_WAITING = 1000
"""Maximum waiting responses per namespace. Each uses a file descriptor and some memory in the daemon."""
_REQUEST_LINE = re.compile(rb"([!-~]+) ([0-9]+)\n")
_MAX_REQUEST_BYTES = 512
_REQUEST_TIMEOUT_S = 30.0
_LOG_INTERVAL_S = 1.0


class DurableResponseGate:
    """Handles HAProxy's requests to confirm that a write is replicated.

    `wait` is `Barrier.wait`, which blocks until the write is confirmed or raises `NotConfirmed`.
    """

    def __init__(self, wait: Callable[[str, float], Awaitable[None]]) -> None:
        self._wait = wait
        self._waiting: Counter[str] = Counter()
        self._logged_at_s = -math.inf

    async def serve(self, stream: trio.SocketStream) -> None:
        # The proxy closes the connection when its client has left.
        with catch_and_report("durable responses"), suppress(trio.BrokenResourceError):
            async with stream:
                greeted_s = trio.current_time()
                await stream.send_all(b"ready\n")
                if question := _REQUEST_LINE.fullmatch(await _read_line(stream)):
                    is_confirmed = await self._wait_for_replication(
                        question[1].decode(), greeted_s - int(question[2]) / 1000
                    )
                    await stream.send_all(b"confirmed\n" if is_confirmed else b"failed\n")

    async def _wait_for_replication(self, namespace: str, began_s: float) -> bool:
        self._waiting[namespace] += 1
        try:
            if self._waiting[namespace] > MAX_WAITING:
                raise NotConfirmed(f"more than {MAX_WAITING} responses are waiting")
            await self._wait(namespace, began_s)
        except NotConfirmed as error:
            if trio.current_time() >= self._logged_at_s + _LOG_INTERVAL_S:
                self._logged_at_s = trio.current_time()
                log.warning("response_not_confirmed", namespace=namespace, reason=str(error))
            return False
        finally:
            self._waiting -= Counter([namespace])
        return True


async def _read_line(stream: trio.SocketStream) -> bytes:
    line = b""
    with trio.move_on_after(_REQUEST_TIMEOUT_S):
        async for data in stream:
            line += data
            if b"\n" in line or len(line) > _MAX_REQUEST_BYTES:
                break
    return line
