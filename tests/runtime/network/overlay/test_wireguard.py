"""Tests WireGuard configuration, parsing of `wg` output, and the node's key pair."""

import base64
from pathlib import Path

from nacl.public import PrivateKey

from runtime.network.overlay import wireguard_keys
from runtime.network.overlay.kernel_changes import ConfigureWireguard
from runtime.network.overlay.kernel_state import WireguardPeer, WireguardSettings
from runtime.network.overlay.wireguard import parse_wg_dump, render_configuration
from runtime.network.overlay.wireguard_keys import TunnelKey

_KEY = TunnelKey(private="secret", public="shown")


def test_the_key_file_is_private_and_replaced_after_leaving_or_damage(tmp_path: Path) -> None:
    first = wireguard_keys.load_or_create(tmp_path)
    assert wireguard_keys.load_or_create(tmp_path) == first
    assert (tmp_path / wireguard_keys.FILE).stat().st_mode & 0o777 == 0o600
    private = PrivateKey(base64.b64decode(first.private))
    assert base64.b64encode(bytes(private.public_key)).decode() == first.public
    wireguard_keys.delete_key_pair(tmp_path)
    assert wireguard_keys.load_or_create(tmp_path).public != first.public
    (tmp_path / wireguard_keys.FILE).write_text("half a ke")
    assert len(base64.b64decode(wireguard_keys.load_or_create(tmp_path).public)) == 32
    assert [path.name for path in tmp_path.iterdir()] == [wireguard_keys.FILE]


def test_the_string_form_omits_the_private_key() -> None:
    assert "secret" not in f"{_KEY} {_KEY!r}"


def test_the_wg_configuration_is_rendered() -> None:
    peers = (WireguardPeer("theirs", "[fd00::2]:51842", ("10.244.1.0/24", "fd12::/64"), 25),)
    assert render_configuration(ConfigureWireguard("hivemind-wg", 51842, peers), _KEY) == (
        "[Interface]\nPrivateKey = secret\nListenPort = 51842\n"
        "[Peer]\nPublicKey = theirs\nEndpoint = [fd00::2]:51842\nAllowedIPs = 10.244.1.0/24, fd12::/64\n"
        "PersistentKeepalive = 25\n"
    )


def test_the_output_of_wg_is_parsed() -> None:
    """wg(8), `show … dump`: private key, public key, port and mark; then eight columns per peer."""
    dump = "secret\tshown\t51842\toff\ntheirs\t(none)\t10.0.0.3:51842\tfd12::/64,10.244.1.0/24\t0\t0\t0\toff\n"
    peer = WireguardPeer("theirs", "10.0.0.3:51842", ("10.244.1.0/24", "fd12::/64"))
    assert parse_wg_dump(dump, {}, 1000) == WireguardSettings("shown", 51842, frozenset({peer}))
    assert parse_wg_dump("(none)\t(none)\t0\toff\n", {}, 1000) == WireguardSettings("(none)", 0, frozenset())


def test_an_endpoint_that_nat_has_changed_is_repaired_only_without_a_session() -> None:
    dump = "secret\tshown\t51842\toff\ntheirs\t(none)\t192.0.2.3:40001\t10.244.1.0/24\t1000\t92\t180\t25\n"
    for now_s, endpoint in ((1100, "192.0.2.3:51842"), (1200, "192.0.2.3:40001")):
        peers = parse_wg_dump(dump, {"theirs": "192.0.2.3:51842"}, now_s).peers
        assert peers == {WireguardPeer("theirs", endpoint, ("10.244.1.0/24",), 25)}
