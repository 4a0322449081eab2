"""Idempotent API writes: a retry with the same Idempotency-Key gets the first successful response, on any node.

The state machine applies only one command per key (consensus/apply/request_checks.py). The response exists only after
that commit, and is replicated a moment later. If its node dies in between, the node that receives the retry rebuilds
the response: it runs the handler on the states before and after the commit, with the same random values, and gives it
the recorded outcome instead of proposing again.

A handler with side effects outside the Raft log must not run twice, so its node first claims the key.
"""

import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping

import structlog
import trio
from msgspec.structs import replace

from api import seeded_random
from api.dispatch.call import INLINE_BODY_BYTES, Call
from api.dispatch.idempotency_context import (
    OTHER_REQUEST,
    IdempotentRequestRecord,
    decrypt_context_for_replay,
    encrypt_context,
    make_context,
)
from api.dispatch.idempotent_attempt import IdempotentAttempt
from api.dispatch.leaderless import is_dry_run
from api.http.errors import (
    Conflict,
    NotFound,
    PermissionDenied,
    RateLimited,
    ResponseLost,
    Timeout,
    Unavailable,
    to_api_error,
)
from api.http.responses import RawResponse, Response, StreamedResponse, encode_response
from api.resources.route import Route
from api.resources.route_side_effects import RouteSideEffects, classify_effects
from consensus.commands import ClaimRequest
from consensus.log.errors import ConsensusError
from consensus.log.feature_levels import STORED_RESPONSES
from consensus.model.request_origin import (
    OnceRecord,
    StoredResponse,
    find_unexpired_record,
    scope_idempotency_key,
)
from consensus.outcomes import Refusal
from consensus.store.state import State

log = structlog.get_logger()

REPLAYED = "Idempotency-Replayed"
MAX_STORED_BYTES = 256 * 1024
RESPONSE_WAIT_S = 1.0
"""How long a retry waits for the response to a committed command before it rebuilds it."""
CLAIM_WAIT_S = 20.0
"""How long a retry waits for an attempt on another node. This is shorter than the clients' timeout."""
LEADER_WAIT_S = 2.0


def is_idempotent_write(route: Route[Call], headers: Mapping[str, str], state: State) -> bool:
    """Return whether a request must run as an `IdempotentWrite`.

    Until all nodes can store responses, only the state machine checks idempotency keys.
    """
    return (
        "idempotency-key" in headers
        and classify_effects(route) is not RouteSideEffects.UNTRACKED
        and state.feature_level >= STORED_RESPONSES
    )


class IdempotentWrite:
    """A write request with an Idempotency-Key, from a user who may perform the operation in some namespace.

    Args:
        authorise: resolves the path of `call` and checks the permission. A replay skips this, because the first request
            may have deleted the object that the path names.
        handle: runs the handler.
    """

    def __init__(
        self,
        call: Call,
        authorise: Callable[[], None],
        handle: Callable[[], Awaitable[Response | RawResponse | StreamedResponse]],
    ) -> None:
        self.is_replayed = False
        self._call, self._authorise, self._handle = call, authorise, handle
        self._deps, self._store = call.deps, call.services.responses
        self._key = scope_idempotency_key(call.identity.user_id, call.idempotency_key or "")
        self._is_external = classify_effects(call.route) is RouteSideEffects.EXTERNAL
        self._fingerprint = ""
        self._upload = None
        if call.route.upload:
            call.upload_chunks = self._upload = _HashedUpload(call.upload_chunks)

    async def respond(self) -> RawResponse:
        """Run the request or replay its first successful response. Raises `ApiError`, and the handler's errors."""
        self._fingerprint = await self._call.compute_request_digest()
        async with self._store.lock(self._key):
            while (response := await self._try_run_or_replay()) is None:
                await trio.lowlevel.checkpoint()
        return response

    async def _try_run_or_replay(self) -> RawResponse | None:
        """Return the response, or None to try again because another attempt with the same key got ahead."""
        self._call.attempt = None
        row, committed = self._store.find(self._key), self._find_committed_command_record()
        if row is not None:
            first = self._decrypt_and_check_context(row.sealed)
            if not row.is_claim:
                return await self._replay_stored_response(first)
            if self._is_claimed_by_live_node(row):
                await self._wait_for_claim_holder(row)
                return None
            if committed is not None and not self._store.is_released(row):
                raise ResponseLost(f"node {row.node_id} stopped before it responded, and may not have finished")
        if committed is not None and not committed.context:
            # The first request came before the upgrade to stored responses.
            self._authorise()
            return await self._run_handler()
        if committed is not None:
            first = self._decrypt_and_check_context(committed.context)
            if not self._is_external:
                return (
                    None
                    if await self._wait_for_stored_response(row)
                    else await self._rebuild_response(first, committed)
                )
        self._authorise()
        if await is_dry_run(self._call.route, self._call.query, self._call.read_raw_body):
            return await self._run_handler()
        context = make_context(self._call, self._fingerprint)
        attempt = self._call.attempt = IdempotentAttempt(encrypt_context(self._deps, context))
        return await (
            self._claim_key_and_run(context, attempt, row)
            if self._is_external
            else self._run_and_store_response(context, attempt)
        )

    async def _run_and_store_response(
        self, context: IdempotentRequestRecord, attempt: IdempotentAttempt
    ) -> RawResponse | None:
        try:
            with seeded_random.use_seed(context.seed):
                response = await self._run_handler()
        except Exception as error:
            # A commit by another attempt can make the handler fail in any way.
            if self._has_other_attempt_won(attempt):
                return None
            failure = to_api_error(error)
            if isinstance(failure, Conflict | NotFound):
                await self._confirm_state_current()
                if self._has_other_attempt_won(attempt):
                    return None
            raise failure from error
        if self._has_other_attempt_won(attempt):
            return None
        if not attempt.is_final:
            return response
        has_committed = self._find_committed_command_record() is not None
        row = await self._make_stored_response(context, response)
        if has_committed:
            self._store.enqueue(row)
            return response
        # Nothing had to change, so no other node knows the key yet.
        outcome = (await self._deps.proposer.propose(ClaimRequest(row))).outcome
        return None if isinstance(outcome, Refusal) and self._has_other_attempt_won(attempt) else response

    async def _claim_key_and_run(
        self, context: IdempotentRequestRecord, attempt: IdempotentAttempt, abandoned: StoredResponse | None
    ) -> RawResponse | None:
        node_id = self._deps.cluster.node_id
        claim = StoredResponse(
            key=self._key,
            time_s=self._deps.now_s(),
            sealed=attempt.context,
            node_id=node_id,
            boot_id=self._find_boot_id(node_id),
        )
        row = claim
        try:
            if not await self._claim_idempotency_key(claim, abandoned):
                return None
            response = await self._run_handler()
            row = await self._make_stored_response(context, response)
        finally:
            self._store.enqueue(row)
        if self._deps.cluster.leader_id is not None:
            with trio.move_on_after(RESPONSE_WAIT_S):
                await self._store.flush()
        return response

    async def _claim_idempotency_key(self, claim: StoredResponse, abandoned: StoredResponse | None) -> bool:
        """Claim the key in the Raft log, and return whether the handler may run.

        The handler may also run if the log is unavailable, because some requests repair the log: pruning images frees a
        full disk.
        """
        if self._deps.cluster.leader_id is None and abandoned is None:
            return True
        try:
            committed = await self._deps.proposer.propose(ClaimRequest(claim, abandoned), timeout_s=LEADER_WAIT_S)
        except ConsensusError as error:
            if abandoned is not None:
                raise
            log.warning("idempotency_key_not_claimed", operation=self._call.route.name, error=str(error))
            return True
        if isinstance(committed.outcome, Refusal) and self._store.find(self._key) == abandoned:
            raise Unavailable(committed.outcome.message)
        return not isinstance(committed.outcome, Refusal)

    async def _replay_stored_response(self, first: IdempotentRequestRecord) -> RawResponse:
        if self._upload is not None and await self._upload.finish() != first.upload_digest:
            raise Conflict(OTHER_REQUEST)
        if first.response is None:
            raise ResponseLost("it was too large to store")
        self.is_replayed = True
        return first.response

    async def _rebuild_response(self, first: IdempotentRequestRecord, committed: OnceRecord) -> RawResponse:
        transition = self._deps.replica.unanswered.find_transition(self._key)
        # A plan against the current state would report that nothing has changed.
        if transition is None and not self._call.route.replicated:
            raise ResponseLost("this node no longer has the state from which to rebuild it")
        attempt = self._call.attempt = IdempotentAttempt(committed.context, committed, transition)
        self._call.image_warnings.clear()
        try:
            self._authorise()
            with seeded_random.use_seed(first.seed):
                response = await self._run_handler()
        except Exception as error:
            failure = to_api_error(error)
            if isinstance(failure, Unavailable | Timeout | RateLimited | ResponseLost):
                raise failure from error
            raise ResponseLost(f"it cannot be rebuilt ({failure.message})") from error
        if transition is not None and not attempt.is_past_commit:
            raise ResponseLost("the request now leads to another plan")
        self._store.enqueue(await self._make_stored_response(first, response))
        self.is_replayed = True
        return response

    async def _run_handler(self) -> RawResponse:
        result = await self._handle()
        if isinstance(result, StreamedResponse):
            raise TypeError(f"{self._call.route.name} returns a stream, so it belongs in IGNORING_KEYS")
        return encode_response(result) if isinstance(result, Response) else result

    async def _make_stored_response(self, context: IdempotentRequestRecord, response: RawResponse) -> StoredResponse:
        digest = b"" if self._upload is None else await self._upload.finish()
        context = replace(context, seed=b"", upload_digest=digest, response=response)
        if len(response.body) > INLINE_BODY_BYTES:
            sealed = await trio.to_thread.run_sync(encrypt_context, self._deps, context)
        else:
            sealed = encrypt_context(self._deps, context)
        if len(sealed) > MAX_STORED_BYTES:
            sealed = encrypt_context(self._deps, replace(context, response=None))
        return StoredResponse(key=self._key, time_s=self._deps.now_s(), sealed=sealed)

    def _decrypt_and_check_context(self, sealed: bytes) -> IdempotentRequestRecord:
        try:
            return decrypt_context_for_replay(self._call, sealed, self._fingerprint)
        except PermissionDenied as error:
            self._call.note(error.message, outcome=error.code)
            raise

    def _find_committed_command_record(self) -> OnceRecord | None:
        return find_unexpired_record(self._deps.replica.state.once, self._key, self._deps.now_s())

    def _has_other_attempt_won(self, attempt: IdempotentAttempt) -> bool:
        committed = self._find_committed_command_record()
        is_foreign = committed is not None and committed.context != attempt.context
        return is_foreign or self._store.find(self._key) is not None

    async def _confirm_state_current(self) -> None:
        """Raise `Unavailable` unless the local state is confirmed to be current.

        A stale node may have missed a successful first attempt, and rejecting the retry would report that as a failure.
        """
        with trio.move_on_after(LEADER_WAIT_S):
            await self._deps.cluster.read_barrier()
            return
        raise Unavailable("no leader confirms that this node is up to date")

    def _find_boot_id(self, node_id: str) -> str:
        node = self._deps.replica.state.nodes.get(node_id)
        return "" if node is None else node.boot_id

    def _is_claimed_by_live_node(self, claim: StoredResponse) -> bool:
        """Return whether another node may still be running the request. On this node, the lock rules that out."""
        if claim.node_id == self._deps.cluster.node_id or claim.boot_id != self._find_boot_id(claim.node_id):
            return False
        member = self._deps.cluster.members().get(claim.node_id)
        return member is not None and member.state in ("alive", "suspect")

    async def _wait_for_claim_holder(self, claim: StoredResponse) -> None:
        with trio.move_on_after(CLAIM_WAIT_S):
            while self._is_claimed_by_live_node(claim):
                if await self._wait_for_stored_response(claim):
                    break
            return
        raise Unavailable(f"the first request with this Idempotency-Key is still running at node {claim.node_id}")

    async def _wait_for_stored_response(self, seen: StoredResponse | None) -> bool:
        """Wait up to `RESPONSE_WAIT_S` for the key's stored response to change, and return whether it did."""
        with trio.move_on_after(RESPONSE_WAIT_S):
            await self._deps.replica.watch.wait_until(lambda: self._store.find(self._key) != seen)
            return True
        return False


class _HashedUpload:
    """Wraps the chunks of an upload, and computes their digest as they are read."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces
        self._hash = hashlib.blake2b(digest_size=16)

    def __aiter__(self) -> _HashedUpload:
        return self

    async def __anext__(self) -> bytes:
        piece = await anext(self._pieces)
        self._hash.update(piece)
        return piece

    async def finish(self) -> bytes:
        """Read the remaining chunks, and return the digest of the whole upload."""
        async for _ in self:
            pass
        return self._hash.digest()
