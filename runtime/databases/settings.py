"""The lines that Hivemind keeps in the files of a data directory. Pure.

A server that waits for a standby acknowledges no commit. So that setting must not follow the data to a clone, to a
restored archive, or to an app without `database`. It is in a file of its own, which is included by a path that leads
through SWITCH, and only the containers of databases have that directory.
"""

from __future__ import annotations

import re

SWITCH = "/.hivemind-database"
AUTOMATIC = "postgresql.auto.conf"
"""The one file of settings that every server reads, and that is always in the data directory."""
OWN = "hivemind.conf"
PREFIX = "hivemind_"
"""Begins the names of the role, the replication slots and the standbys."""
ROLE = f"{PREFIX}wal"
HBA_LINE = f"host replication {ROLE} all scram-sha-256"
MOST_KEPT_MIB = 2047
"""The most WAL that a slot holds back. The odd number tells this limit from a user's own, which stays."""
REPLAY = "\nrestore_command = 'false hivemind'\nhot_standby = 'off'\n"
"""Lets a promoted copy replay the files in `pg_wal`, and keeps clients from reading old rows meanwhile."""

_LIMIT = f"max_slot_wal_keep_size = '{MOST_KEPT_MIB}MB'"
# ALTER SYSTEM writes the file anew, with the settings of an included file in place of the `include`.
# `postmaster` makes a comment of the setting by overwriting its first letter.
_OURS = re.compile(rf"include_if_exists '{re.escape(SWITCH)}/|[s#]ynchronous_standby_names = '{PREFIX}|{_LIMIT}$")


def render_own(standby: str) -> str:
    """Return the file OWN. `standby` is "" for a server that commits alone."""
    return f"synchronous_standby_names = '{standby}'\n" if standby else ""


def strip_automatic(text: str) -> str:
    """Return the file AUTOMATIC without Hivemind's lines."""
    replay = REPLAY.strip().splitlines()
    lines = text.split("\n")
    ours = replay if replay[0] in lines else []
    return "".join(f"{line}\n" for line in lines if line and line not in ours and not _OURS.match(line))


def render_automatic(text: str, data_directory: str, *, limits_slots: bool) -> str:
    """Return the file AUTOMATIC with Hivemind's lines. `data_directory` is an absolute path in the container."""
    path = f"{SWITCH}/..{data_directory}/{OWN}".replace("\\", "\\\\").replace("'", "''")
    return strip_automatic(text) + (f"{_LIMIT}\n" if limits_slots else "") + f"include_if_exists '{path}'\n"
