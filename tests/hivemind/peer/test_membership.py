"""Tests the check whether a node with an identity belongs to the cluster that it is configured to join."""

from pathlib import Path
from typing import Any

import pytest

from hivemind.lifecycle.seed_cluster_check import NotAMember, check_node_is_in_named_cluster
from hivemind.peer.ca import ClusterCA
from hivemind.peer.join_client import UnverifiedPeer
from hivemind.peer.join_token import make_token

HERE, SECRET = Path("/data"), bytes(20)


def map_by_address(authority: Any, *others: tuple[str, str]) -> dict[str, UnverifiedPeer]:
    certificate = authority.identity("any").certificate
    found = [UnverifiedPeer(*other, certificate, (f"10.0.0.{number}", 7946)) for number, other in enumerate(others, 1)]
    return {f"{each.address[0]}:7946": each for each in found}


@pytest.mark.parametrize(
    "others", [[], [("b", "alpha")], [("b", "alpha"), ("c", "beta")], [("c", "beta"), ("b", "alpha")]]
)
def test_a_member_starts_although_others_are_down(authority: Any, others: list[tuple[str, str]]) -> None:
    token = str(make_token(authority.ca.fingerprint, SECRET))
    for given in (None, "no token", token):
        check_node_is_in_named_cluster(authority.identity("a"), map_by_address(authority, *others), given, HERE)


def test_the_answer_of_a_live_member_overrides_the_token(authority: Any) -> None:
    """The token may be from before a restore, which creates a new CA."""
    stale = str(make_token(ClusterCA.generate("old", now_s=0).fingerprint, SECRET))
    check_node_is_in_named_cluster(authority.identity("a"), map_by_address(authority, ("b", "alpha")), stale, HERE)
    with pytest.raises(NotAMember, match="the join token belongs to another cluster, but node 'a' in /data"):
        check_node_is_in_named_cluster(authority.identity("a"), {}, stale, HERE)


@pytest.mark.parametrize(
    ("others", "words"),
    [
        (
            [("b", "beta")],
            r"10\.0\.0\.1:7946 belongs to cluster beta, but node 'a' in /data is a member of cluster alpha",
        ),
        ([("b", "alpha"), ("a", "alpha")], r"10\.0\.0\.2:7946 is node 'a', and /data is a copy"),
    ],
)
def test_a_non_member_exits_with_advice(authority: Any, others: list[tuple[str, str]], words: str) -> None:
    token = str(make_token(authority.ca.fingerprint, SECRET))
    with pytest.raises(NotAMember, match=words):
        check_node_is_in_named_cluster(authority.identity("a"), map_by_address(authority, *others), token, HERE)
