"""Inspects a MySQL dump, so that a restore that cannot succeed is rejected before it drops any data.

The functions block.
"""

import re
from collections.abc import Iterable

_LINE = re.compile(rb"\n((?:CREATE |/\*!5)[^\n]*)")
_DATABASE = re.compile(rb"CREATE DATABASE (?:/\*.*?\*/ )?(`(?:[^`]|``)+`)")
_DEFINER = re.compile(rb"DEFINER=`((?:[^`]|``)*)`(?:@`(?:[^`]|``)*`)?(?:\*/)?(?: /\*!\d+)? ?(\w*)")
_LINE_BYTES = 4096
"""Only this many leading bytes of a line are inspected. Lines with rows can be up to a gigabyte long."""
_MAX_NAMES = 1000
"""The names are passed in an environment variable, which is limited to 128 KiB."""


def inspect_mysql_dump(output: Iterable[bytes]) -> tuple[int, dict[str, str]]:
    """Scan the output of mysqldump, and return its size in bytes and environment variables for the restore script.

    The variables hold the quoted database names and the users who own triggers, views and routines, one per line. A
    third variable says whether the dump has triggers or functions.
    """
    databases, definers, has_programs = set[bytes](), set[bytes](), False
    size_bytes, rest = 0, b"\n"
    for piece in output:
        size_bytes += len(piece)
        whole, _, last = (rest + piece).rpartition(b"\n")
        rest = b"\n" + last[:_LINE_BYTES]
        for line in _LINE.findall(whole):
            if database := _DATABASE.match(line):
                databases.add(database[1])
            elif owner := _DEFINER.search(line, 0, _LINE_BYTES):
                definers.add(owner[1])
                has_programs |= owner[2] in (b"TRIGGER", b"FUNCTION")
    return size_bytes, {
        "HIVEMIND_DUMP_DATABASES": _join_names_for_env(databases),
        "HIVEMIND_DUMP_DEFINERS": _join_names_for_env(definers),
        "HIVEMIND_DUMP_PROGRAMS": "yes" if has_programs else "",
    }


def _join_names_for_env(names: set[bytes]) -> str:
    return b"\n".join(sorted(names)[:_MAX_NAMES]).decode(errors="replace").replace("\0", "")
