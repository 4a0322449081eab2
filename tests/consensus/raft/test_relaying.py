"""Routes around a broken link. `simulation.degraded` tests whole clusters."""

import pytest

HEARTBEAT = {"type": "append_entries", "from_term": 1, "term": 1, "commit_index": 0, "exchange": 1}


def list_requests(bench):
    for _ in range(2):
        bench.tick(1.0)
    return [(target, body["targets"]) for target, body in bench.take("relay_request")]


def test_a_route_is_used_until_its_offer_expires(bench):
    bench.core.transport.link_down("b")
    assert list_requests(bench) == [("c", ["b"])]
    bench.receive("c", "relay_offer", targets=["b"])
    assert [envelope["body"]["type"] for _, envelope in bench.take("relay")] == ["learner"]
    bench.receive("c", "relayed", sender="b", body=HEARTBEAT)
    ((relay, envelope),) = bench.take("relay")
    assert (relay, envelope["to"], envelope["body"]["unlinked"]) == ("c", "b", ["b"])
    bench.tick(5.0)
    assert bench.core.transport.list_reachable_voters() == {"c"}


def test_nodes_of_older_versions_are_not_asked(bench):
    bench.core.may_relay = lambda: False
    bench.core.transport.link_down("b")
    assert not list_requests(bench)


@pytest.mark.parametrize(
    ("sender", "body"),
    [
        ("b", {"type": "append_entries"}),
        ("b", {"type": []}),
        ("a", HEARTBEAT),
        ("b", {"type": "relayed", "from_term": 1, "sender": "b", "body": HEARTBEAT}),
    ],
)
def test_invalid_relayed_messages_are_dropped(bench, sender, body):
    bench.receive("c", "relayed", sender=sender, body=body)
    assert bench.core.term == 0
