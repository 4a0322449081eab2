"""Tests floating addresses in the replicated state."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.cloud_provider import CloudProvider
from consensus.model.event import EventPosition
from consensus.model.floating_address import FloatingAddress, canonicalize_ip_address
from consensus.queries.network.floating_addresses import list_candidate_nodes
from consensus.queries.network.node_addresses import is_node_address
from tests.consensus.making import Feed

AWS = CloudProvider(name="aws", provider_type="aws", region="eu-west-1")


@pytest.fixture
def feed():
    feed = Feed()
    feed.accepted(c.CreateCloudProvider(AWS))
    feed.accepted(c.CreateCloudProvider(replace(AWS, name="gcp", provider_type="gcp")))
    feed.add_nodes(2, edge="yes")
    return feed


def make_create_command(address, **fields):
    return c.CreateAddress(FloatingAddress(address=address, **fields))


@pytest.mark.slow
@given(st.ip_addresses().map(str) | st.text(max_size=20))
def test_a_parsed_address_is_valid_and_round_trips(text):
    try:
        address = canonicalize_ip_address(text)
    except ValueError as error:
        address, expected = text, [("address", str(error))]
    else:
        expected = []
    assert list(FloatingAddress(address=address).problems()) == expected


@pytest.mark.parametrize(
    ("address", "fields", "message"),
    [
        ("192.168.1.50/24", {}, "without a prefix length"),
        ("127.0.0.2", {}, "loopback"),
        ("::ffff:224.0.0.18", {}, "multicast"),
        ("fe80::1", {}, "link-local"),
        ("0.0.0.0", {}, "reserved"),
        ("255.255.255.255", {}, "reserved"),
        ("2001:DB8::1", {}, "in the form 2001:db8::1"),
        ("10.0.0.2", {}, "belongs to node n1"),
        ("10.244.9.9", {}, "the overlay's"),
        ("192.0.2.1", {"interface": "eth0\n}"}, "interface: expected"),
        ("192.0.2.1", {"provider": "other"}, "no cloud provider"),
        ("192.0.2.1", {"provider": "gcp"}, "expected one of the types"),
    ],
)
def test_an_unsuitable_address_is_refused(feed, address, fields, message):
    assert message in feed(make_create_command(address, **fields)).message
    assert not feed.state.addresses


def test_router_ids_are_unique_until_exhausted(feed):
    feed.accepted(*(make_create_command(f"192.168.{number}.50") for number in range(255)))
    assert feed.state.addresses["192.168.0.50"].router_id == 50
    assert {row.router_id for row in feed.state.addresses.values()} == set(range(1, 256))
    assert "VRRP's limit" in feed(make_create_command("192.0.2.1")).message
    assert "already exists" in feed(make_create_command("192.168.0.50")).message


def test_candidates_have_all_labels_of_the_selector(feed):
    def count(**selector):
        return len(list_candidate_nodes(feed.state, FloatingAddress(address="192.0.2.1", node_selector=selector)))

    assert (count(), count(edge="yes"), count(edge="yes", zone="a")) == (2, 2, 0)


def test_an_address_at_a_provider_keeps_the_provider_and_forgets_a_removed_node(feed):
    feed.accepted(
        make_create_command("192.0.2.1", provider="aws"), c.AssignAddress("192.0.2.1", assigned_to="n1", wanted_at="n2")
    )
    assert feed.fsm.events.read_after(EventPosition(0, 0))[-1].type == "address_moved"
    assert "floating addresses" in feed(c.DeleteCloudProvider("aws")).message
    assert "floating addresses" in feed(c.UpdateCloudProvider(replace(AWS, region="us-east-1"))).message
    feed.accepted(c.RemoveNode("n1", force=True))
    row = feed.state.addresses["192.0.2.1"]
    assert (row.assigned_to, row.wanted_at) == (None, "n2")


def test_a_floating_address_counts_as_an_address_of_a_node(feed):
    assert not is_node_address(feed.state, "192.0.2.1")
    feed.accepted(make_create_command("192.0.2.1"))
    assert is_node_address(feed.state, "192.0.2.1")
