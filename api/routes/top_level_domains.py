"""Detects namespace names that would shadow public or local DNS domains inside containers.

Inside containers, a service `example` in a namespace `com` would get the DNS name ``example.com``.
top_level_domains.txt lists the names of three or more ASCII letters in IANA's root zone, from the ICANN section of the
Public Suffix List of December 2026.
"""

from functools import cache
from pathlib import Path

_PRIVATE_SUFFIXES = (
    "consul corp example home internal intranet invalid lan local localdomain localhost private svc test"
)
"""Domain suffixes that are reserved, or common in private networks."""


@cache
def _load_top_level_domains() -> frozenset[str]:
    return frozenset(
        [*Path(__file__).with_suffix(".txt").read_text(encoding="ascii").split(), *_PRIVATE_SUFFIXES.split()]
    )


def is_top_level_domain(name: str) -> bool:
    """Return whether `name` is a top-level domain.

    Every two-letter name counts, because those are reserved for countries.
    """
    return (len(name) == 2 and name.isalpha()) or name.startswith("xn--") or name in _load_top_level_domains()
