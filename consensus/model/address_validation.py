"""Validates user-supplied URLs, server addresses and IP ranges. Errors are (field, message) pairs.

Use these checks only for API requests. Stored rows may contain invalid values that earlier versions accepted.
"""

import ipaddress
import re
from collections.abc import Collection, Iterator

HTTP = ("http", "https")
_URL = re.compile(r"(?P<scheme>[A-Za-z+]+)://(?P<server>[^/?#]*).*")
_SERVER = re.compile(r"(?P<host>\[[^\]]*\]|[^:]*)(:(?P<port>.*))?", re.DOTALL)
_HOST_NAME = re.compile(rb"[\w-]+(\.[\w-]+)*\.?")
_MAX_HOST_NAME_LENGTH = 253
_INTERFACE = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,14}")


def url_problems(
    field: str, text: str, schemes: Collection[str] = HTTP, *, login: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield an error if `text` is not a usable URL. `login` allows a user and password in the URL.

    Messages never include the URL's credentials or path, which may be secret.
    """
    url = _URL.fullmatch(text)
    if url is None or url["scheme"].lower() not in schemes:
        yield field, f"expected a URL that begins with {' or '.join(f'{scheme}://' for scheme in schemes)}"
    elif not text.isprintable() or " " in text:
        yield field, "expected a URL without spaces and control characters"
    elif "@" in url["server"] and not login:
        yield field, "expected a URL without a login"
    elif re.search(r"[\[\]]", url["server"].rpartition("@")[0]):
        yield field, "expected a login with %5B and %5D instead of [ and ]"
    else:
        yield from find_host_port_problems(field, url["server"].rpartition("@")[2])


def without_credentials(text: str) -> str:
    """Return `text` without its user and password, if it is a URL."""
    return re.sub(r"^([^/]*://)[^/?#]*@", r"\1", text)


def find_host_port_problems(field: str, text: str) -> Iterator[tuple[str, str]]:
    """Yield an error unless `text` is ``HOST`` or ``HOST:PORT``, with IPv6 addresses in brackets."""
    server = _SERVER.fullmatch(text)
    host, port = (text, "") if server is None else (server["host"], server["port"])
    if not _is_valid_host(host):
        yield field, f"expected a host name or an IP address, got {host[:100]!r}"
    elif port and not (re.fullmatch(r"[0-9]{1,5}", port) and 0 < int(port) < 65536):
        yield field, f"expected a port from 1 to 65535, got {port[:20]!r}"


def find_cidr_problems(field: str, text: str, *, strict: bool) -> Iterator[tuple[str, str]]:
    """Yield an error unless `text` is a CIDR range. With `strict`, the host bits must be 0."""
    try:
        is_range = bool(ipaddress.ip_network(text, strict=strict)) and text == strip_ipv6_zone(text)
    except ValueError:
        is_range = False
    if not is_range:
        yield field, f"expected a range of addresses such as 10.0.0.0/8, got {text[:100]!r}"


def parse_ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parse an IP address. Raises ValueError.

    Python accepts any text as an IPv6 zone, even line breaks. This function allows a zone only on a link-local address,
    and only an interface name, as in ``fe80::1%eth0``.
    """
    address = ipaddress.ip_address(text)
    _, has_zone, zone = text.partition("%")
    if has_zone and not (address.is_link_local and _INTERFACE.fullmatch(zone)):
        raise ValueError(f"expected no zone, or an interface after a link-local address, got {text!r}")
    return address


def strip_ipv6_zone(text: str) -> str:
    """Remove the IPv6 zone from a stored range such as ``fe80::%eth0/64``.

    Python accepts any text as a zone, but other programs accept no zone at all.
    """
    return re.sub("%[^/]*", "", text)


def _is_valid_host(text: str) -> bool:
    try:
        if text.startswith("[") and text.endswith("]"):
            ipaddress.IPv6Address(text[1:-1])
            return True
        if re.fullmatch(r"[0-9]+(\.[0-9]+){3}", text):
            ipaddress.IPv4Address(text)
        # The codec rejects labels that are empty or too long.
        name = text.encode("idna")
    except ValueError:
        return False
    return len(name) <= _MAX_HOST_NAME_LENGTH and _HOST_NAME.fullmatch(name) is not None
