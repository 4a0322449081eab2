"""Encodes values safely for HAProxy's configuration, maps, lists and runtime commands. Does no I/O.

Every function raises `Unencodable` for a value that HAProxy would read as something else.
Source: configuration manual of HAProxy 2.6, §2.2 (quoting) and §8.2.4 (formats).
"""

import ipaddress
import re

_CONTROL = re.compile(r"[\0-\x1f\x7f]")
_NAME = re.compile(r"[A-Za-z0-9_*][A-Za-z0-9_.:-]*")
_ADDRESS = re.compile(r"[0-9A-Fa-f.:]+:[0-9]{1,5}|unix@/[A-Za-z0-9_./-]+")


class Unencodable(ValueError):
    """A value cannot be safely written for HAProxy. The message says what was expected."""


def quote_word(text: str) -> str:
    """Quote `text` as one configuration word. Empty text is rejected, since it would end the argument list."""
    if not text or _CONTROL.search(text):
        raise Unencodable(f"expected a text without control characters, got {text[:100]!r}")
    return "'" + text.replace("'", "'\\''") + "'"


def quote_format_literal(text: str) -> str:
    """Quote `text` as one word for a position where HAProxy expects a format string, escaping `%`."""
    return quote_word(text.replace("%", "%%"))


def validate_unquoted_name(text: str) -> str:
    """Validate and return a backend, server or domain name. Maps, lists and commands do not support quoting."""
    if not _NAME.fullmatch(text):
        raise Unencodable(f"expected a name of letters, digits, . _ and -, got {text[:100]!r}")
    return text


def validate_server_address(text: str) -> str:
    """Validate and return a server address of the form ``ADDRESS:PORT`` or ``unix@/PATH``."""
    if not _ADDRESS.fullmatch(text):
        raise Unencodable(f"expected the address and port of a replica, got {text[:100]!r}")
    return text


def normalize_cidr(text: str) -> str:
    """Normalize a CIDR range. IPv6 zones are rejected: Python accepts any text there, and HAProxy none."""
    try:
        if "%" not in text:
            return str(ipaddress.ip_network(text, strict=False))
    except ValueError:
        pass
    raise Unencodable(f"expected a range of addresses such as 10.0.0.0/8, got {text[:100]!r}")


def make_path_map_key(domain: str, path: bytes, *, exact: bool) -> str:
    """Return the HAProxy map key for a domain and a URL-decoded path.

    The key of a wildcard domain begins with a dot. Paths are hex-encoded, so that no byte is read as syntax. Keys for
    exact paths end with a dot, as do the lookup keys of requests.
    """
    whole = (path if exact else path.rstrip(b"/")) + b"/"
    return f"{validate_unquoted_name(domain).removeprefix('*')}/{whole.hex().upper()}{'.' if exact else ''}"
