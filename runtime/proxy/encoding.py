"""Encodes values for HAProxy's configuration, maps, lists and commands. Pure.

Every function raises `Unencodable` for a value that HAProxy would read as something else.
Source: configuration manual of HAProxy 2.6, §2.2 (quoting) and §8.2.4 (formats).
"""

from __future__ import annotations

import ipaddress
import re

_CONTROL = re.compile(r"[\0-\x1f\x7f]")
_NAME = re.compile(r"[A-Za-z0-9_*][A-Za-z0-9_.:-]*")
_ADDRESS = re.compile(r"[0-9A-Fa-f.:]+:[0-9]{1,5}|unix@/[A-Za-z0-9_./-]+")


class Unencodable(ValueError):
    """A value cannot be written. The text says what was expected."""


def quoted(text: str) -> str:
    """Encode `text` as one word of the configuration. An empty word would end the line's arguments."""
    if not text or _CONTROL.search(text):
        raise Unencodable(f"expected a text without control characters, got {text[:100]!r}")
    return "'" + text.replace("'", "'\\''") + "'"


def literal(text: str) -> str:
    """Encode `text` as one word where HAProxy expects a format."""
    return quoted(text.replace("%", "%%"))


def bare_name(text: str) -> str:
    """Check the name of a backend, server or domain. Maps, lists and commands have no quotes."""
    if not _NAME.fullmatch(text):
        raise Unencodable(f"expected a name of letters, digits, . _ and -, got {text[:100]!r}")
    return text


def server_address(text: str) -> str:
    """Check ``ADDRESS:PORT`` or ``unix@/PATH``."""
    if not _ADDRESS.fullmatch(text):
        raise Unencodable(f"expected the address and port of a replica, got {text[:100]!r}")
    return text


def network(text: str) -> str:
    """Encode a range of addresses. Python allows any text as the zone of an IPv6 address; HAProxy allows no zone."""
    try:
        if "%" not in text:
            return str(ipaddress.ip_network(text, strict=False))
    except ValueError:
        pass
    raise Unencodable(f"expected a range of addresses such as 10.0.0.0/8, got {text[:100]!r}")


def path_key(domain: str, path: bytes, *, exact: bool) -> str:
    """Encode the key of a decoded path in a map. The key of a wildcard begins with a dot.

    Paths are hexadecimal, so that any byte stays data. The keys of requests end with a dot, as exact keys do.
    """
    whole = (path if exact else path.rstrip(b"/")) + b"/"
    return f"{bare_name(domain).removeprefix('*')}/{whole.hex().upper()}{'.' if exact else ''}"
