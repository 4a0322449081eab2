"""Parses the settings on a PostgreSQL server's command line, and interprets their values."""

import re
from collections.abc import Iterable

_OPTION = re.compile(r"""(?:^|[\s"'])(?:-c[\s"']*|--)([A-Za-z][\w.-]*)=["']?([^\s"';]*)""")
_ZERO = re.compile(r"[+-]?(0[xob])?0+(\.0*)?")


def parse_postgres_options(words: Iterable[str]) -> dict[str, str]:
    """Return the ``-c name=value`` and ``--name=value`` settings in a command line or shell script.

    Each value is cut off at its first space.
    """
    return {name.lower().replace("-", "_"): value for name, value in _OPTION.findall(" ".join(words))}


def is_false_setting_value(value: str) -> bool:
    """Return whether PostgreSQL reads a Boolean setting's value as false. It accepts unambiguous prefixes."""
    value = value.strip().lower()
    return value in ("0", "of", "off") or (bool(value) and ("false".startswith(value) or "no".startswith(value)))


def is_zero_setting_value(value: str) -> bool:
    return _ZERO.fullmatch(value.strip().lower()) is not None


def forbids_replication_slots(name: str, value: str) -> bool:
    """Return whether a server with this setting refuses to start while it has a replication slot."""
    return (name, value.lower()) == ("wal_level", "minimal") or (
        name == "max_replication_slots" and is_zero_setting_value(value)
    )
