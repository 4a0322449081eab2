"""Replicates the responses to requests with an Idempotency-Key, so that any node can replay them.

Responses are proposed in background batches, so that a write has to wait for only one commit.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import structlog
import trio

from api.deps import Deps
from consensus.commands import StoreResponses
from consensus.log.errors import ConsensusError
from consensus.model.request_origin import StoredResponse, find_unexpired_record
from consensus.outcomes import Refusal

log = structlog.get_logger()

PAUSE_S = 0.2
MAX_WAITING = 1024
BATCH_BYTES = 64 * 1024


class ResponseStore:
    """The cluster's stored responses, plus this node's responses that `run` has not proposed yet."""

    def __init__(self, deps: Deps) -> None:
        self._deps = deps
        self._waiting: dict[str, StoredResponse] = {}
        self._accounts: dict[str, float | None] = {}
        """For each waiting row, when its user was created. That distinguishes the user from a later namesake."""
        self._running: dict[str, trio.Event] = {}
        self._news = trio.Event()

    @asynccontextmanager
    async def lock(self, key: str) -> AsyncIterator[None]:
        """Serialize this node's requests that have the same key."""
        while key in self._running:
            await self._running[key].wait()
        self._running[key] = trio.Event()
        try:
            yield
        finally:
            self._running.pop(key).set()

    def find(self, key: str) -> StoredResponse | None:
        """Return the stored response for `key`, or else the claim of a request in progress, or None."""
        self._drop_if_user_replaced(key)
        now_s = self._deps.now_s()
        stored = find_unexpired_record(self._deps.replica.state.responses, key, now_s)
        own = find_unexpired_record(self._waiting, key, now_s)
        return own if own is not None and not own.is_claim and (stored is None or stored.is_claim) else stored

    def is_released(self, claim: StoredResponse) -> bool:
        return self._waiting.get(claim.key) == claim

    def enqueue(self, row: StoredResponse) -> None:
        """Queue a response to be stored. If `row` is a claim on an idempotency key, queue its release."""
        if len(self._waiting) >= MAX_WAITING:
            self._drop(next(iter(self._waiting)))
            log.warning("stored_response_dropped")
        self._waiting[row.key] = row
        self._accounts[row.key] = self._find_account_creation_s(row.key)
        self._news.set()

    def _find_account_creation_s(self, key: str) -> float | None:
        user = self._deps.replica.state.users.get(key.partition("/")[0])
        return None if user is None else user.created_at_s

    def _drop_if_user_replaced(self, key: str) -> None:
        if key in self._waiting and self._find_account_creation_s(key) not in (None, self._accounts[key]):
            self._drop(key)

    def _drop(self, key: str) -> None:
        del self._waiting[key], self._accounts[key]

    async def _commit_responses_and_releases(self, rows: list[StoredResponse]) -> None:
        command = StoreResponses(
            responses=tuple(row for row in rows if not row.is_claim),
            released=tuple(row for row in rows if row.is_claim),
        )
        outcome = (await self._deps.proposer.propose(command)).outcome
        for row in rows:
            if self._waiting.get(row.key) is row:
                self._drop(row.key)
        if isinstance(outcome, Refusal):
            self._deps.contain("the stored responses", ValueError(outcome.message))

    async def run(self) -> None:
        while True:
            await self._news.wait()
            await trio.sleep(PAUSE_S)
            await self.flush()
            if not self._waiting:
                self._news = trio.Event()

    async def flush(self) -> None:
        """Propose the queued rows. If the cluster cannot commit them, they stay queued for the next call."""
        for key in list(self._waiting):
            self._drop_if_user_replaced(key)
        rows = list(self._waiting.values())
        while rows:
            batch, size = [], 0
            while rows and size < BATCH_BYTES:
                batch.append(rows.pop())
                size += len(batch[-1].sealed)
            try:
                await self._commit_responses_and_releases(batch)
            except ConsensusError as error:
                log.info("stored_responses_wait", responses=len(self._waiting), error=str(error))
                return
