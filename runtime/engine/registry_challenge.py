"""Parse the WWW-Authenticate header, in which an image registry says how to authenticate. Does no I/O.

Sources: RFC 9110, section 11.6.1, and https://distribution.github.io/distribution/spec/auth/token/
"""

import re

from msgspec import Struct

_ITEM = re.compile(r'(?P<name>[^\s,="]+)(?:\s*=\s*(?:"(?P<quoted>(?:[^"\\]|\\.)*)"|(?P<plain>[^\s,"]*)))?')


class Challenge(Struct, frozen=True):
    """An authentication challenge from a registry.

    Attributes:
        realm: the URL of the token server; "" if the registry itself accepts the credentials (basic authentication).
        scopes: what the token must allow, such as ``repository:team/web:pull``.
    """

    realm: str = ""
    service: str = ""
    scopes: tuple[str, ...] = ()


def parse_challenge(header: str) -> Challenge | None:
    """Return the Bearer challenge in `header`, or else the Basic one; None if it has neither."""
    schemes: dict[str, dict[str, str]] = {}
    parameters: dict[str, str] = {}
    for item in _ITEM.finditer(header):
        name = item["name"].lower()
        if item["quoted"] is not None:
            parameters[name] = re.sub(r"\\(.)", r"\1", item["quoted"])
        elif item["plain"] is not None:
            parameters[name] = item["plain"]
        else:
            parameters = schemes[name] = {}
    bearer = schemes.get("bearer", {})
    if bearer.get("realm"):
        return Challenge(bearer["realm"], bearer.get("service", ""), tuple(bearer.get("scope", "").split()))
    return Challenge() if "basic" in schemes else None
