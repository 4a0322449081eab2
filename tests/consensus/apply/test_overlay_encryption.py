"""Tests that overlay encryption needs support on all nodes, and stays on while a network policy requires it."""

import pytest
from msgspec.structs import replace

from consensus import commands as c
from consensus.model.network_policy import NetworkPolicy
from consensus.model.node import NodeStatus
from consensus.model.overlay_network import Capability, Encryption, OverlayMode, OverlayReport, OverlayStatus
from consensus.outcomes import Refusal
from tests.consensus.making import Feed, facts

_ON, _OFF = c.EncryptOverlay(Encryption.WIREGUARD), c.EncryptOverlay(Encryption.OFF)
_STRICT = NetworkPolicy(name="sealed", encryption_required=True)
_CAN, _CANNOT = Capability("wireguard", True, "the kernel's"), Capability("wireguard", False, "missing: wg")


def _make_feed(*second: Capability, key: str = "key") -> Feed:
    """Two ready nodes; the second one reports the capabilities `second`."""
    feed = Feed()
    for number, own_key, capabilities in ((1, "key", (_CAN,)), (2, key, second)):
        part = replace(facts(number), overlay=OverlayMode.VXLAN, overlay_key=own_key)
        feed.accepted(c.AddNode(f"n{number}", part), c.StartNode(f"n{number}", "b1", part))
        feed.accepted(c.ReportOverlay(f"n{number}", "b1", OverlayReport(OverlayStatus.CONNECTED, "", capabilities)))
    return feed


def _get_encryption(feed: Feed) -> Encryption:
    assert feed.state.cluster is not None
    return feed.state.cluster.network.encryption


def _get_refusal_message(feed: Feed, command: c.Command) -> str:
    outcome = feed(command)  # type: ignore[arg-type]
    assert isinstance(outcome, Refusal)
    return outcome.message


def test_policies_can_require_encryption_once_it_is_on_and_then_it_cannot_be_turned_off() -> None:
    feed = _make_feed(_CAN)
    refused = _get_refusal_message(feed, c.CreateNetworkPolicy(_STRICT))
    assert refused.startswith("encryption_required: traffic between containers is not encrypted")
    feed.accepted(_ON, c.CreateNetworkPolicy(_STRICT))
    assert _get_encryption(feed) is Encryption.WIREGUARD
    assert "policy 'sealed' has encryption_required" in _get_refusal_message(feed, _OFF)
    feed.accepted(c.UpdateNetworkPolicy(replace(_STRICT, encryption_required=False)), _OFF)
    assert _get_refusal_message(feed, c.UpdateNetworkPolicy(_STRICT)).startswith("encryption_required: ")
    assert _get_encryption(feed) is Encryption.OFF


@pytest.mark.parametrize(
    ("feed", "reason"),
    [
        (_make_feed(_CANNOT), "node 'n2' cannot encrypt: missing: wg"),
        (_make_feed(), "node 'n2' cannot encrypt: it has not reported its capabilities; upgrade it"),
        (_make_feed(_CAN, key=""), "node 'n2' cannot encrypt: it has no key; upgrade it"),
    ],
)
def test_a_node_that_cannot_encrypt_is_named_with_the_reason(feed: Feed, reason: str) -> None:
    assert _get_refusal_message(feed, _ON) == reason
    assert _get_encryption(feed) is Encryption.OFF


def test_lost_nodes_are_ignored_but_starting_nodes_must_report_first() -> None:
    feed = _make_feed(_CANNOT)
    part = replace(facts(2), overlay=OverlayMode.VXLAN, overlay_key="key")
    feed.accepted(c.StartNode("n2", "b2", part))
    assert _get_refusal_message(feed, _ON).endswith(
        "its daemon is starting and has not reported its capabilities; try again"
    )
    feed.accepted(c.SetNodeStatus("n2", expected=NodeStatus.READY, status=NodeStatus.LOST), _ON)
    assert _get_encryption(feed) is Encryption.WIREGUARD
