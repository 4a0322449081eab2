"""Stores the API responses of requests with an Idempotency-Key, and bounds the size of their table."""

from consensus.apply.draft import MAX_IDEMPOTENCY_KEYS, Draft
from consensus.commands import ClaimRequest, StoreResponses
from consensus.model.request_origin import ONCE_TTL_S, StoredResponse, find_unexpired_record
from consensus.outcomes import AnyOutcome, Done, conflict

SMALL_BYTES = 1024
"""Responses up to this size are limited only by their number, so that storing one needs no scan."""
MAX_LARGE_BYTES = 8 << 20
"""Maximum total size of all responses larger than `SMALL_BYTES`."""


def claim_idempotency_key(draft: Draft, command: ClaimRequest) -> AnyOutcome:
    row = command.row
    is_taken = find_unexpired_record(draft.state.responses, row.key, draft.time_s) not in (None, command.abandoned)
    if is_taken or (not row.is_claim and find_unexpired_record(draft.state.once, row.key, draft.time_s) is not None):
        return conflict("another request has this Idempotency-Key")
    draft.put(row)
    _evict_old_responses(draft, (row,))
    return Done()


def store(draft: Draft, command: StoreResponses) -> AnyOutcome:
    for row in command.released:
        if draft.state.responses.get(row.key) == row:
            draft.delete(StoredResponse, row.key)
    for row in command.responses:
        known = find_unexpired_record(draft.state.responses, row.key, draft.time_s)
        if known is None or known.is_claim:
            draft.put(row)
    _evict_old_responses(draft, command.responses)
    return Done()


def _evict_old_responses(draft: Draft, added: tuple[StoredResponse, ...]) -> None:
    rows = draft.state.responses
    is_full = len(rows) > MAX_IDEMPOTENCY_KEYS
    if not is_full and all(len(row.sealed) <= SMALL_BYTES for row in added):
        return
    large_bytes = 0
    for number, row in enumerate(sorted(rows.values(), key=lambda row: (-row.time_s, row.key))):
        is_large = len(row.sealed) > SMALL_BYTES
        large_bytes += len(row.sealed) if is_large else 0
        is_surplus = (is_full and number >= MAX_IDEMPOTENCY_KEYS // 2) or (is_large and large_bytes > MAX_LARGE_BYTES)
        if is_surplus or row.time_s <= draft.time_s - ONCE_TTL_S:
            draft.delete(StoredResponse, row.key)
