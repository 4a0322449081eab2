"""Tests the choice of VRRP interface, source address and peers, and the ordering of priorities."""

import ipaddress
import itertools

import pytest

from consensus.model.floating_address import FloatingAddress
from consensus.model.node import Node, NodeFacts
from runtime.addresses import keepalived_config
from runtime.addresses.interface_addresses import InterfaceAddress
from runtime.addresses.keepalived_config import PriorityAdjustment
from runtime.addresses.vrrp_sources import (
    MAX_FORMER_PEERS,
    VrrpSource,
    add_former_peers,
    choose_vrrp_source,
    list_vrrp_peer_addresses,
)

OWN = [
    InterfaceAddress.make(interface, ipaddress.ip_interface(address))
    for interface, address in [
        ("lo", "127.0.0.1/8"),
        ("eth0", "10.1.0.9/32"),
        ("eth0", "10.2.0.7/24"),
        ("eth0", "10.1.0.7/24"),
        ("eth0", "2001:db8::7/64"),
        ("eth0", "fe80::7/64"),
        ("wg0", "10.9.0.7/24"),
    ]
]


@pytest.mark.parametrize(
    ("address", "interface", "advertised", "site"),
    [
        ("10.1.0.50", None, "10.9.0.7", VrrpSource("eth0", "10.1.0.7")),
        ("10.1.0.50", None, "10.2.0.7", VrrpSource("eth0", "10.2.0.7")),
        ("2001:db8::50", None, "10.9.0.7", VrrpSource("eth0", "fe80::7")),
        ("2001:db8::50", None, "2001:db8::7", VrrpSource("eth0", "2001:db8::7")),
        ("203.0.113.5", "eth0", "10.9.0.7", VrrpSource("eth0", "10.2.0.7")),
        ("203.0.113.5", None, "10.9.0.7", None),
        ("2001:db8::50", "wg0", "10.9.0.7", None),
        ("10.1.0.50", "lo", "10.9.0.7", None),
    ],
)
def test_the_source_is_a_permanent_address_of_the_same_link_and_version(address, interface, advertised, site):
    row = FloatingAddress(address=address, interface=interface)
    assert choose_vrrp_source(row, OWN, advertised, {"10.1.0.9"}) == site


@pytest.mark.parametrize(
    ("advertised", "told", "peers"),
    [
        ("10.1.0.8", None, ("10.1.0.8",)),
        ("10.9.0.8", None, ()),
        ("10.9.0.8", "10.1.0.8", ("10.1.0.8",)),
        ("node.example.com", None, ()),
        ("2001:db8::8", None, ()),
        ("10.9.0.8", "10.1.0.8 }\nnotify /bin/sh", ()),
        ("10.1.0.7", None, ()),
    ],
)
def test_peers_are_addresses_on_the_link(advertised, told, peers):
    node = Node(id="b", facts=NodeFacts(address=advertised, api_port=1, peer_port=2), status_since_s=0, joined_at_s=0)
    sources = {} if told is None else {"b": {"10.1.0.50": told}}
    assert list_vrrp_peer_addresses("10.1.0.50", VrrpSource("eth0", "10.1.0.7"), [node], sources, OWN) == peers


def test_the_latest_former_peers_on_the_same_link_stay():
    site, peers = VrrpSource("eth0", "10.1.0.7"), ()
    for number in range(100, 140):
        before = keepalived_config.VrrpInstance(
            address="10.1.0.50", router_id=1, interface="eth0", source=site.source, peers=peers
        )
        peers = add_former_peers((f"10.1.0.{number}",), site, before)
    assert peers == tuple(f"10.1.0.{139 - age}" for age in range(1 + MAX_FORMER_PEERS))
    assert add_former_peers(before.peers[:1], site, before) == before.peers
    assert add_former_peers((), VrrpSource("eth1", "10.2.0.7"), before) == ()


def test_each_fault_outweighs_all_lesser_ones_and_priorities_never_saturate():
    troubles = [
        PriorityAdjustment.NO_PROXY,
        PriorityAdjustment.NO_GATEWAY,
        PriorityAdjustment.NO_DAEMON,
        PriorityAdjustment.UNWILLING,
    ]
    priorities = [
        keepalived_config._PRIORITY + sum(each) for each in itertools.product(*((weight, 0) for weight in troubles))
    ]
    assert priorities == sorted(set(priorities))
    assert priorities[0] >= 1
    assert priorities[-1] + PriorityAdjustment.SUCCESSOR <= 254
