"""Tests finding a proxied request's client address in Forwarded (RFC 7239) or X-Forwarded-For."""

from ipaddress import ip_network
from typing import Any

import pytest

from api.http.proxies import find_client_address

TRUSTED = (ip_network("10.0.0.0/8"), ip_network("fd00::/8"))


def find_address(peer: str, **headers: str | list[str]) -> str:
    lines = [
        (name.replace("_", "-").encode(), value.encode())
        for name, values in headers.items()
        for value in ([values] if isinstance(values, str) else values)
    ]
    return find_client_address({"client": (peer, 1), "headers": lines}, TRUSTED)


@pytest.mark.parametrize(
    ("peer", "headers", "expected"),
    [
        ("10.0.0.1", {"x_forwarded_for": "192.0.2.7"}, "192.0.2.7"),
        ("10.0.0.1", {"x_forwarded_for": "192.0.2.7:4711"}, "192.0.2.7"),
        ("10.0.0.1", {"x_forwarded_for": "[2001:db8::1]:80"}, "2001:db8::1"),
        ("10.0.0.1", {"x_forwarded_for": "2001:db8::1"}, "2001:db8::1"),
        ("fd00::1", {"forwarded": 'for="[2001:db8::1]:80";proto=https'}, "2001:db8::1"),
        ("10.0.0.1", {"forwarded": "proto=https;For=192.0.2.7, for=10.0.0.9"}, "192.0.2.7"),
        # An IPv6 socket shows IPv4 clients as IPv4-mapped addresses.
        ("::ffff:10.0.0.1", {"x_forwarded_for": "192.0.2.7"}, "192.0.2.7"),
        ("::ffff:192.0.2.9", {}, "192.0.2.9"),
        # Two proxies that each add a header line.
        ("10.0.0.1", {"x_forwarded_for": ["192.0.2.7", "10.0.0.2"]}, "192.0.2.7"),
        ("10.0.0.1", {"x_forwarded_for": "192.0.2.7", "forwarded": "for=192.0.2.7"}, "192.0.2.7"),
        ("10.0.0.1", {}, "10.0.0.1"),
    ],
)
def test_the_client_address_comes_from_trusted_proxies(peer: str, headers: dict[str, Any], expected: str) -> None:
    assert find_address(peer, **headers) == expected


@pytest.mark.parametrize(
    ("peer", "headers", "expected"),
    [
        ("192.0.2.9", {"x_forwarded_for": "198.51.100.1", "forwarded": "for=198.51.100.1"}, "192.0.2.9"),
        # Addresses written by the client precede the address that the proxy appends.
        ("10.0.0.1", {"x_forwarded_for": "198.51.100.1, 192.0.2.7"}, "192.0.2.7"),
        ("10.0.0.1", {"x_forwarded_for": "198.51.100.1, 192.0.2.7, 10.0.0.2"}, "192.0.2.7"),
        # The proxy sets one header, and forwards the client's forged other one.
        ("10.0.0.1", {"x_forwarded_for": "192.0.2.7", "forwarded": "for=198.51.100.1"}, "10.0.0.1"),
        # A comma within a quoted string does not separate list elements.
        ("10.0.0.1", {"forwarded": 'for=192.0.2.7;host="x, for=198.51.100.1"'}, "192.0.2.7"),
        ("10.0.0.1", {"forwarded": 'for="a, for=192.0.2.7'}, "10.0.0.1"),
        ("10.0.0.1", {"forwarded": "for=unknown"}, "10.0.0.1"),
        ("10.0.0.1", {"forwarded": "for=198.51.100.1, for=_hidden, for=10.0.0.2"}, "10.0.0.2"),
        ("10.0.0.1", {"x_forwarded_for": ", ,garbage"}, "10.0.0.1"),
    ],
)
def test_forged_and_malformed_addresses_are_ignored(peer: str, headers: dict[str, Any], expected: str) -> None:
    assert find_address(peer, **headers) == expected
