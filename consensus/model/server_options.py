"""The settings on the command line of a PostgreSQL server, and the spellings of their values. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

_OPTION = re.compile(r"""(?:^|[\s"'])(?:-c[\s"']*|--)([A-Za-z][\w.-]*)=["']?([^\s"';]*)""")
_ZERO = re.compile(r"[+-]?(0[xob])?0+(\.0*)?")


def read_options(words: Iterable[str]) -> dict[str, str]:
    """Return the values of ``-c name=value`` and ``--name=value`` up to their first space, also within a script."""
    return {name.lower().replace("-", "_"): value for name, value in _OPTION.findall(" ".join(words))}


def is_off(value: str) -> bool:
    """Return whether PostgreSQL reads the value of a Boolean setting as false. It accepts unambiguous prefixes."""
    value = value.strip().lower()
    return value in ("0", "of", "off") or (bool(value) and ("false".startswith(value) or "no".startswith(value)))


def is_zero(value: str) -> bool:
    return _ZERO.fullmatch(value.strip().lower()) is not None


def forbids_slots(name: str, value: str) -> bool:
    """Return whether a server with this setting refuses to start while it has a replication slot."""
    return (name, value.lower()) == ("wal_level", "minimal") or (name == "max_replication_slots" and is_zero(value))
