"""Tests join tokens with an expiry or a limit on the nodes that may use them."""

from typing import Any

from consensus import commands as c
from consensus.model.join_token import RETRY_S, JoinToken
from consensus.outcomes import Refusal
from tests.consensus.making import Feed


def make_token(name: str, **fields: Any) -> JoinToken:
    return JoinToken(id=name, secret_hash="h", created_by="admin", created_at_s=0.0, **fields)


def get_refusal_message(feed: Feed, name: str, node: str, at_s: float) -> str:
    outcome = feed(c.UseJoinToken(name, node), time_s=at_s)
    return outcome.message if isinstance(outcome, Refusal) else ""


def test_a_single_use_token_can_be_retried_only_by_its_node_for_a_limited_time() -> None:
    feed = Feed()
    feed.accepted(c.CreateJoinToken(make_token("once", uses=1)))
    assert get_refusal_message(feed, "once", "n1", 1000.0) == ""
    assert get_refusal_message(feed, "once", "n1", 1000.0 + RETRY_S - 1) == ""
    assert get_refusal_message(feed, "once", "n2", 1001.0) == "the join token was used already"
    assert get_refusal_message(feed, "once", "n1", 1000.0 + RETRY_S) == "the join token was used already"
    assert feed.state.join_tokens["once"].used_by == {"n1": 1000.0}


def test_expired_tokens_are_refused_and_deleted() -> None:
    feed = Feed()
    feed.accepted(c.CreateJoinToken(make_token("old", expires_at_s=2000.0)))
    assert get_refusal_message(feed, "old", "n1", 1999.0) == ""
    assert get_refusal_message(feed, "old", "n2", 2000.0) == "the join token has expired"
    feed(c.CreateJoinToken(make_token("new")), time_s=2001.0)
    assert list(feed.state.join_tokens) == ["new"]
    assert "no join token 'old'" in get_refusal_message(feed, "old", "n1", 2002.0)
