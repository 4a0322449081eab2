"""Resumes RPCs after a connection reset, so that a backup or image pull does not fail while both daemons run.

A resumable request carries a random token. Its handler runs independently of the connection, and its result is kept
briefly. After a reset, the caller reconnects and asks for the result by token. Meanwhile the callee asks whether the
caller is still waiting, and cancels the handler if the caller is not, or does not reconnect in time.

Invariant: a handler runs at most once. A request is resent only if the callee's records show that it never arrived.
Older versions ignore the token and lack both resumption services, so their calls fail with the connection.
"""

import math
import secrets
from collections import deque
from typing import Any

import msgspec
import trio

from hivemind.peer.config import PeerConfig
from hivemind.peer.handler_registry import HandlerRegistry
from hivemind.peer.messages import Request
from hivemind.peer.rpc_client import OutgoingCall, RpcConnectionPool
from runtime.peers.errors import ConnectionReset, PeerError, PeerRefusal, PeerUnreachable, PortClosed

RESUME_SERVICE = "call.resume"
AWAITED_SERVICE = "call.awaited"
_MAX_RESULTS = 64
_MAX_ATTEMPTS = 100
"""Limits the attempts, in case a call's own request or response breaks every connection."""
_REDIAL_S = 1.0
"""For how long after a reset failed connection attempts are retried."""

_Key = tuple[str, bytes]
"""The calling node's id and the call's token."""


class _ResumeResponse(msgspec.Struct, frozen=True):
    """The response of `RESUME_SERVICE`.

    If there is no result, the request has not arrived within the last `unseen_s` seconds.
    """

    has_result: bool = False
    body: Any = None
    unseen_s: float = 0.0


class _HandlerRun(msgspec.Struct):
    """One run of a handler. `waiters` counts the connections that are waiting for its result."""

    scope: trio.CancelScope = msgspec.field(default_factory=trio.CancelScope)
    ended: trio.Event = msgspec.field(default_factory=trio.Event)
    waiters: int = 0
    body: Any = None
    refusal: tuple[str, str] | None = None


class ResumableCalls:
    """The client and server sides of resumable calls. Handlers run in `nursery`."""

    def __init__(
        self, pool: RpcConnectionPool, services: HandlerRegistry, config: PeerConfig, nursery: trio.Nursery
    ) -> None:
        self._pool = pool
        self._services = services
        self._config = config
        self._nursery = nursery
        self._awaited: set[bytes] = set()
        self._executions: dict[_Key, _HandlerRun] = {}
        self._ended: deque[tuple[float, _Key]] = deque()
        self._complete_since_s = trio.current_time()
        """The time since which `_executions` is a complete record of the requests that arrived."""

    # The caller.

    async def call(self, node_id: str, call: OutgoingCall) -> Any:
        """Make an RPC to a peer and return the response, resuming the call if the connection is reset."""
        call.token, began_s = secrets.token_bytes(12), trio.current_time()
        self._awaited.add(call.token)
        try:
            return await self._pool.call(node_id, call)
        except ConnectionReset as reset:
            call.sent = True
            if (resumed := await self._fetch_result_after_reset(node_id, call, began_s)).has_result:
                return resumed.body
            raise PeerUnreachable(node_id, reset.reason, ambiguous=True) from reset
        finally:
            self._awaited.remove(call.token)

    async def _fetch_result_after_reset(self, node_id: str, call: OutgoingCall, began_s: float) -> _ResumeResponse:
        reset_s = trio.current_time()
        for _ in range(_MAX_ATTEMPTS):
            try:
                body = await self._pool.call(node_id, OutgoingCall(RESUME_SERVICE, None, token=call.token))
                resumed = msgspec.convert(body, _ResumeResponse)
                if resumed.has_result or resumed.unseen_s <= trio.current_time() - began_s:
                    return resumed
                again = OutgoingCall(call.service, call.request, call.index, token=call.token)
                return _ResumeResponse(has_result=True, body=await self._pool.call(node_id, again))
            except ConnectionReset:
                reset_s = trio.current_time()
            except PeerUnreachable as error:
                if isinstance(error, PortClosed) or trio.current_time() > reset_s + _REDIAL_S:
                    break
            except PeerRefusal as refusal:
                if refusal.code != "unknown_service":
                    raise
                break
            await trio.sleep(self._config.redial_min_s)
        return _ResumeResponse()

    # The callee.

    async def serve(self, peer: str, request: Request) -> Any:
        """Handle a request that has a resumption token, and return the response. Raises `PeerRefusal`."""
        if request.service == AWAITED_SERVICE:
            return request.token in self._awaited
        key, is_resumed = (peer, request.token), request.service == RESUME_SERVICE
        if (execution := self._executions.get(key)) is None:
            if is_resumed:
                return _ResumeResponse(unseen_s=trio.current_time() - self._complete_since_s)
            execution = self._executions[key] = _HandlerRun()
            self._nursery.start_soon(self._run_handler_and_keep_result, peer, request, execution)
        await self._wait_for_handler(key, execution)
        if execution.refusal is not None:
            raise PeerRefusal(*execution.refusal)
        return _ResumeResponse(has_result=True, body=execution.body) if is_resumed else execution.body

    def cancel(self, peer: str, token: bytes) -> None:
        """Cancel the handler of a call that its caller has abandoned."""
        if (execution := self._executions.get((peer, token))) is not None:
            execution.scope.cancel()

    async def _wait_for_handler(self, key: _Key, execution: _HandlerRun) -> None:
        execution.waiters += 1
        execution.scope.deadline = math.inf
        try:
            await execution.ended.wait()
        finally:
            execution.waiters -= 1
            if not (execution.waiters or execution.ended.is_set() or execution.scope.cancel_called):
                execution.scope.deadline = trio.current_time() + self._config.resume_s
                self._nursery.start_soon(self._cancel_unless_awaited, *key, execution)

    async def _cancel_unless_awaited(self, peer: str, token: bytes, execution: _HandlerRun) -> None:
        with trio.move_on_after(self._config.resume_s):
            while not (execution.waiters or execution.ended.is_set()):
                try:
                    is_awaited = await self._pool.call(peer, OutgoingCall(AWAITED_SERVICE, None, token=token))
                except PortClosed:
                    is_awaited = False
                except PeerError:
                    await trio.sleep(self._config.redial_min_s)
                    continue
                if not (is_awaited or execution.waiters):
                    execution.scope.cancel()
                return

    async def _run_handler_and_keep_result(self, peer: str, request: Request, execution: _HandlerRun) -> None:
        with execution.scope:
            try:
                execution.body = await self._services.call(peer, request.service, request.body, request.index)
            except PeerRefusal as refusal:
                execution.refusal = refusal.code, refusal.message
        if execution.scope.cancelled_caught:
            execution.refusal = "cancelled", f"{request.service} was cancelled, because the connection was lost"
        execution.ended.set()
        if not self._ended:
            self._nursery.start_soon(self._expire_results)
        self._ended.append((trio.current_time(), (peer, request.token)))
        if len(self._ended) > _MAX_RESULTS:
            self._drop_oldest_result()

    async def _expire_results(self) -> None:
        while self._ended:
            before_s = trio.current_time()
            await trio.sleep(self._config.resume_s)
            while self._ended and self._ended[0][0] <= before_s:
                self._drop_oldest_result()

    def _drop_oldest_result(self) -> None:
        self._complete_since_s, key = self._ended.popleft()
        del self._executions[key]
