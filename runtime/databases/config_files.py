"""Render and strip the lines that Hivemind adds to PostgreSQL's configuration files. Does no I/O.

A server that waits for a missing synchronous standby acknowledges no commits. So `synchronous_standby_names` must not
be copied with the data into a clone, a restored archive, or an app that is not a managed database. The setting is
therefore kept in a separate file, which is included by a path that passes through the directory `MARKER_DIRECTORY`.
Only the containers of managed databases have that directory.
"""

import re

from runtime.tasks.container_spec import MARKER_DIRECTORY

AUTO_CONF = "postgresql.auto.conf"
"""The only configuration file that every server reads and that is always in the data directory."""
HIVEMIND_CONF = "hivemind.conf"
PREFIX = "hivemind_"
"""The name prefix of Hivemind's role, replication slots and standbys."""
ROLE = f"{PREFIX}wal"
HBA_LINE = f"host replication {ROLE} all scram-sha-256"
MAX_SLOT_WAL_MIB = 2047
"""The maximum WAL that a replication slot retains. The odd value distinguishes it from a user's own limit, which is
preserved.
"""
REPLAY_SETTINGS = "\nrestore_command = 'false hivemind'\nhot_standby = 'off'\n"
"""Settings that let a promoted volume copy replay `pg_wal`, and stop clients from reading stale rows meanwhile."""

_LIMIT = f"max_slot_wal_keep_size = '{MAX_SLOT_WAL_MIB}MB'"
# ALTER SYSTEM rewrites the file, replacing an `include` with the settings of the included file. The `postmaster` module
# comments the setting out by overwriting its first letter.
_HIVEMIND_LINE = re.compile(
    rf"include_if_exists '{re.escape(MARKER_DIRECTORY)}/|[s#]ynchronous_standby_names = '{PREFIX}|{_LIMIT}$"
)


def render_hivemind_conf(standby: str) -> str:
    """Return the contents of the file `HIVEMIND_CONF`. `standby` is "" for a server without a synchronous standby."""
    return f"synchronous_standby_names = '{standby}'\n" if standby else ""


def strip_auto_conf(text: str) -> str:
    """Return the contents of `postgresql.auto.conf` with Hivemind's lines removed."""
    replay = REPLAY_SETTINGS.strip().splitlines()
    lines = text.split("\n")
    ours = replay if replay[0] in lines else []
    return "".join(f"{line}\n" for line in lines if line and line not in ours and not _HIVEMIND_LINE.match(line))


def render_auto_conf(text: str, data_directory: str, *, limits_slots: bool) -> str:
    """Return the contents of `postgresql.auto.conf` with Hivemind's lines added.

    `data_directory` is an absolute path inside the container.
    """
    path = f"{MARKER_DIRECTORY}/..{data_directory}/{HIVEMIND_CONF}".replace("\\", "\\\\").replace("'", "''")
    return strip_auto_conf(text) + (f"{_LIMIT}\n" if limits_slots else "") + f"include_if_exists '{path}'\n"
