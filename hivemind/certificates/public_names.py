"""Detects domain names and addresses for which no public CA issues certificates."""

from ipaddress import ip_address

_RESERVED = frozenset(
    [
        "alt",
        "arpa",
        "corp",
        "example",
        "home",
        "internal",
        "intranet",
        "invalid",
        "lan",
        "local",
        "localhost",
        "mail",
        "onion",
        "private",
        "test",
    ]
)
"""Top-level domains that are reserved or that no registry delegates (RFC 2606, 6761, 6762, 7686, 8375, 9476)."""
_DOCUMENTATION = ("example.com", "example.net", "example.org")


def is_public_domain(domain: str) -> bool:
    """Return whether a public CA can issue a certificate for `domain`."""
    name = domain.removeprefix("*.")
    labels = name.split(".")
    if len(labels) == 1 or labels[-1] in _RESERVED or ".".join(labels[-2:]) in _DOCUMENTATION:
        return False
    return not is_ip_address(name)


def is_public_address(name: str) -> bool:
    return is_ip_address(name) and ip_address(name).is_global


def is_ip_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
