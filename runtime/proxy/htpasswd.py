"""Parses password files in the format of Apache's `htpasswd`. Does no I/O."""

import re

from msgspec import Struct

LUA_HASH_PREFIXES = ("$apr1$", "{SHA}")
"""Prefixes of Apache-specific hashes, which are verified in Lua; see apache_hashes.py."""
_SUPPORTED_PREFIXES = (*LUA_HASH_PREFIXES, "$2a$", "$2b$", "$2y$", "$5$", "$6$", "$1$", "$y$")
"""Prefixes of all supported hashes. HAProxy uses crypt(3) to verify any that are not in `LUA_HASH_PREFIXES`."""
_SLOW_HASH = re.compile(r"\$2.\$(1[5-9]|[2-9][0-9])|\$[56]\$rounds=0*[1-9][0-9]{6}|\$y\$(?!j(75|85|[7-9A-C]T)\$)")
"""Matches hashes that take seconds to days to compute. HAProxy computes each hash at startup, and serves no domain
meanwhile.
"""


class User(Struct, frozen=True):
    name: str
    hash: str

    @property
    def is_verified_by_lua(self) -> bool:
        return self.hash.startswith(LUA_HASH_PREFIXES)

    def __repr__(self) -> str:
        return f"User({self.name!r}, …)"


def parse_users(content: bytes) -> tuple[User, ...]:
    """Parse the users in an htpasswd file.

    Raises ValueError with the number of the first invalid line. The error never includes the line's content.
    """
    try:
        lines = content.decode("utf-8-sig").splitlines()
    except UnicodeDecodeError as error:
        raise ValueError("expected text in UTF-8, with lines such as htpasswd -nB writes them") from error
    users = []
    for number, line in enumerate(lines, 1):
        if not line.strip() or line.startswith("#"):
            continue
        name, colon, hashed = line.strip().partition(":")
        if not colon or not name or not name.isprintable():
            raise ValueError(f"line {number}: expected name:hash, as htpasswd -nB writes it")
        if (
            not hashed.startswith(_SUPPORTED_PREFIXES)
            or not hashed.isascii()
            or not hashed.isprintable()
            or " " in hashed
        ):
            raise ValueError(f"line {number}: expected a hash, as htpasswd -nB writes it")
        if _SLOW_HASH.match(hashed):
            raise ValueError(f"line {number}: expected a faster hash, such as bcrypt with a cost of 14 at most")
        users.append(User(name, hashed))
    if not users:
        raise ValueError("expected lines with name:hash, as htpasswd -nB writes them; there is none")
    return tuple(users)
