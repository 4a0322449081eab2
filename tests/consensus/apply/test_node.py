"""Tests the command that adds a node."""

from consensus import commands as c
from consensus.outcomes import Refusal
from tests.consensus.making import Feed, facts


def test_an_address_conflict_names_the_same_node_on_every_replica() -> None:
    """The iteration order of tables differs between processes, but outcomes and fingerprints must be equal."""
    feed, names = Feed(), [f"n{number}" for number in range(1, 10)]
    for number, name in enumerate(names, 1):
        feed.accepted(c.AddNode(name, facts(number)), c.StartNode(name, f"{name}-1", facts(number)))
    for name in names:
        feed.accepted(c.StartNode(name, f"{name}-2", facts(20)))
    refused = feed(c.AddNode("new", facts(20)))
    assert isinstance(refused, Refusal)
    assert "node 'n1' is a member at " in refused.message
