"""Tests stored idempotent responses: exclusive claims of a key, and the table's size limits."""

import pytest

from consensus.apply import idempotent_response
from consensus.commands import ClaimRequest, StoreResponses
from consensus.model.request_origin import StoredResponse
from consensus.outcomes import Refusal
from tests.consensus.making import Feed


def test_a_claim_is_exclusive_and_the_first_response_wins() -> None:
    feed = Feed()
    old, new = (StoredResponse(key="k", time_s=1000.0, sealed=b"", node_id=node) for node in ("n1", "n2"))
    feed.accepted(ClaimRequest(old))
    assert isinstance(feed(ClaimRequest(new)), Refusal)
    feed.accepted(ClaimRequest(new, abandoned=old), StoreResponses(released=(old,)))
    assert feed.state.responses["k"] == new
    for sealed in (b"first", b"second"):
        feed.accepted(StoreResponses((StoredResponse(key="k", time_s=1000.0, sealed=sealed),)))
    assert feed.state.responses["k"].sealed == b"first"


@pytest.mark.parametrize(("size", "kept"), [(10, "5678"), (2000, "78")])
def test_the_oldest_rows_are_evicted(monkeypatch: pytest.MonkeyPatch, size: int, kept: str) -> None:
    monkeypatch.setattr(idempotent_response, "MAX_IDEMPOTENCY_KEYS", 8)
    monkeypatch.setattr(idempotent_response, "MAX_LARGE_BYTES", 5000)
    feed = Feed()
    for number in range(9):
        row = StoredResponse(key=str(number), time_s=1000.0 + number, sealed=bytes(size))
        feed.accepted(StoreResponses((row,)))
    assert set(feed.state.responses) == set(kept)
