"""Tests listening sockets for floating addresses, without configuring an interface or sending packets."""

import errno
import socket

import pytest
import trio

from consensus import commands as c
from consensus.model.floating_address import FloatingAddress
from runtime.network.floating_listeners import FloatingAddressWatcher, list_unbound_addresses
from runtime.network.port_group_sockets import open_bound_socket
from runtime.proxy.ports import check_port_shareable
from tests.consensus.making import Feed, facts

FOUR, SIX = "198.51.100.50", "2001:db8::50"


def with_addresses(*addresses: str) -> Feed:
    feed = Feed()
    for address in addresses:
        feed.accepted(c.CreateAddress(FloatingAddress(address=address)))
    return feed


@pytest.mark.parametrize(
    ("listening", "expected"),
    [
        (["0.0.0.0", "::"], ()),
        (["0.0.0.0"], (SIX,)),
        (["198.51.100.7"], (FOUR, SIX)),
        (["2001:db8::7"], (FOUR, SIX)),
        (["127.0.0.2"], ()),
        (["::1"], ()),
    ],
)
def test_only_addresses_without_a_listening_socket_get_one(listening: list[str], expected: tuple[str, ...]) -> None:
    assert list_unbound_addresses(with_addresses(FOUR, SIX).state, listening) == expected


async def test_listeners_track_the_address_table_and_survive_a_port_in_use(autojump_clock, nursery) -> None:
    feed, served, taken = with_addresses(FOUR), set(), {SIX}

    async def serve(address: str) -> None:
        if address in taken:
            raise OSError(errno.EADDRINUSE, "in use")
        served.add(address)
        try:
            await trio.sleep_forever()
        finally:
            served.remove(address)

    nursery.start_soon(FloatingAddressWatcher(feed.fsm).serve_floating_addresses, ["198.51.100.7"], serve)
    await trio.sleep(1)
    feed.accepted(c.CreateAddress(FloatingAddress(address=SIX)))
    await trio.sleep(60)
    assert served == {FOUR}
    taken.clear()
    feed.accepted(c.DeleteAddress(FOUR))
    await trio.sleep(60)
    assert served == {SIX}


def test_unrelated_entries_cause_no_wakeup() -> None:
    feed = with_addresses(FOUR)
    changed = FloatingAddressWatcher(feed.fsm).get_next_change_event()
    feed.accepted(c.AddNode(node_id="a", facts=facts(1)))
    assert not changed.is_set()


def test_the_proxy_shares_a_port_only_with_itself() -> None:
    with open_bound_socket(FOUR, 0, "tcp") as other:
        port = other.getsockname()[1]
        with pytest.raises(OSError, match="in use"):
            check_port_shareable(FOUR, port)
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        check_port_shareable(FOUR, port)


def test_no_node_may_have_a_floating_address_as_its_own() -> None:
    feed = with_addresses(facts(2).address)
    feed.accepted(c.AddNode(node_id="a", facts=facts(1)))
    for command in (c.AddNode(node_id="b", facts=facts(2)), c.StartNode(node_id="a", boot_id="1", facts=facts(2))):
        assert "is a floating address" in feed(command).message
    assert [node.facts.address for node in feed.state.nodes.values()] == [facts(1).address]
