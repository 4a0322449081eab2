"""Finds the client's address and scheme for requests that come through reverse proxies. Pure.

Each proxy appends the address from which it received the request to `Forwarded` (RFC 7239) or `X-Forwarded-For`.
Clients can forge the beginning of these lists, so they are read from the end, and only as far as trusted proxies wrote
them.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

from runtime.ssrf_protection import Network

Address = IPv4Address | IPv6Address
NO_ADDRESS = "<local>"

_FORWARDED, _X_FORWARDED_FOR = b"forwarded", b"x-forwarded-for"
_X_FORWARDED_PROTO = b"x-forwarded-proto"
_X_REAL_IP = b"x-real-ip"
_BY_DOMAIN = "hivemind.by_domain"
_SECURE = frozenset({"https", "wss"})
_QUOTED = re.compile(r'"((?:[^"\\]|\\.)*)"?')
_SEPARATORS = str.maketrans("", "", ",;")
_FROM_RUN = "hivemind.from_run"
_PORT = re.compile(r"(?<=[\]0-9]):[0-9]{1,5}\Z")


def rewrite_proxied_scope(scope: Mapping[str, Any]) -> dict[str, Any]:
    """Rewrite the ASGI `scope` of a request from the node's own proxy as a direct TLS connection from the client.

    That proxy always overwrites `X-Real-IP`, and forwards only HTTPS. It has already evaluated the headers of any
    proxies in front of it, so those are dropped.
    """
    headers: Sequence[tuple[bytes, bytes]] = scope["headers"]
    client = _parse_address(",".join(_list_header_values(headers, _X_REAL_IP)))
    return {
        **scope,
        "client": None if client is None else (str(client), 0),
        "scheme": "wss" if scope["type"] == "websocket" else "https",
        "headers": [
            each for each in headers if each[0].lower() not in (_FORWARDED, _X_FORWARDED_FOR, _X_FORWARDED_PROTO)
        ],
        _BY_DOMAIN: True,
    }


def mark_as_from_pipeline_run(scope: Mapping[str, Any]) -> dict[str, Any]:
    """Mark an ASGI `scope` as coming from a pipeline run on this node. Such a request has no client address."""
    return {**scope, "client": None, _FROM_RUN: True}


def came_from_pipeline_run(scope: Mapping[str, Any]) -> bool:
    return _FROM_RUN in scope


def came_via_api_domain(scope: Mapping[str, Any]) -> bool:
    """Return whether the request came through the node's own proxy, addressed to the API's domain name."""
    return _BY_DOMAIN in scope


def find_client_address(scope: Mapping[str, Any], trusted: Sequence[Network]) -> str:
    """Return the client's IP address for the request or WebSocket of the ASGI `scope`.

    The address of the connection is used unless it belongs to a trusted proxy. If the two headers name different
    clients, the client has forged one of them and the proxy has passed it on; then the proxy's address is used.
    """
    peer = _parse_address(str(scope["client"][0])) if scope.get("client") else None
    if peer is None:
        return NO_ADDRESS
    if not trusted or not _is_trusted(peer, trusted):
        return str(peer)
    headers: Sequence[tuple[bytes, bytes]] = scope["headers"]
    lists = [list(_parse_forwarded(headers, "for")), list(_split_header(headers, _X_FORWARDED_FOR))]
    named = {_find_last_untrusted_hop(peer, hops, trusted) for hops in lists if hops}
    return str(named.pop() if len(named) == 1 else peer)


def find_client_scheme(scope: Mapping[str, Any], trusted: Sequence[Network]) -> str:
    """Return ``https`` if the client used TLS, and ``http`` otherwise. A trusted proxy's headers are believed."""
    peer = _parse_address(str(scope["client"][0])) if scope.get("client") else None
    if peer is not None and _is_trusted(peer, trusted):
        headers: Sequence[tuple[bytes, bytes]] = scope["headers"]
        lists = [list(_parse_forwarded(headers, "proto")), list(_split_header(headers, _X_FORWARDED_PROTO))]
        if named := {hops[-1].lower() for hops in lists if hops and hops[-1]}:
            return "https" if named <= _SECURE else "http"
    return "https" if scope["scheme"] in _SECURE else "http"


def is_sent_in_cleartext(scope: Mapping[str, Any], trusted: Sequence[Network]) -> bool:
    """Return whether the request crossed a network without TLS, either to this node or to a trusted proxy."""
    if not scope.get("client"):
        return False
    if scope["scheme"] not in _SECURE and not _is_this_machine(str(scope["client"][0]), scope):
        return True
    return find_client_scheme(scope, trusted) == "http" and not _is_this_machine(
        find_client_address(scope, trusted), scope
    )


def _is_this_machine(text: str, scope: Mapping[str, Any]) -> bool:
    """Return whether the client address `text` belongs to this machine.

    A program that connects to one of its own machine's addresses has that address as its source.
    """
    address, own = _parse_address(text), _parse_address(str(scope["server"][0])) if scope.get("server") else None
    return address is not None and (address.is_loopback or address == own)


def _find_last_untrusted_hop(peer: Address, hops: Sequence[str], trusted: Sequence[Network]) -> Address:
    """Return the last untrusted address in `hops`.

    If a hop is hidden or malformed, return the address of the proxy that wrote it.
    """
    for hop in reversed(hops):
        if not _is_trusted(peer, trusted) or (before := _parse_address(hop)) is None:
            break
        peer = before
    return peer


def _is_trusted(address: Address, trusted: Sequence[Network]) -> bool:
    return any(address in network for network in trusted)


def _parse_address(text: str) -> Address | None:
    """Parse an IP address with optional port and brackets. Returns None for text such as ``unknown``."""
    if text.count(":") == 1 or text.startswith("["):
        text = _PORT.sub("", text)
    try:
        address = ip_address(text.strip("[]").partition("%")[0])
    except ValueError:
        return None
    # An IPv6 socket reports IPv4 clients as mapped addresses.
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _split_header(headers: Iterable[tuple[bytes, bytes]], name: bytes) -> Iterator[str]:
    for text in _list_header_values(headers, name):
        yield from (part.strip() for part in text.split(","))


def _parse_forwarded(headers: Iterable[tuple[bytes, bytes]], parameter: str) -> Iterator[str]:
    for text in _list_header_values(headers, _FORWARDED):
        # Quoted strings may contain separators, for example in the Host that the client sent.
        plain = _QUOTED.sub(lambda quoted: quoted[1].translate(_SEPARATORS), text)
        for element in plain.split(","):
            pairs = [pair.partition("=") for pair in element.split(";")]
            yield next((value.strip() for name, _, value in pairs if name.strip().lower() == parameter), "")


def _list_header_values(headers: Iterable[tuple[bytes, bytes]], name: bytes) -> Iterator[str]:
    """Return the values of all headers called `name`, because a list may be split over several headers."""
    return (value.decode("latin1") for key, value in headers if key.lower() == name)
