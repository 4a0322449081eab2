"""Finds out what a dump has, so that a restore which cannot succeed is refused before it drops anything. It blocks."""

from __future__ import annotations

import re
from collections.abc import Iterable

_LINE = re.compile(rb"\n((?:CREATE |/\*!5)[^\n]*)")
_DATABASE = re.compile(rb"CREATE DATABASE (?:/\*.*?\*/ )?(`(?:[^`]|``)+`)")
_DEFINER = re.compile(rb"DEFINER=`((?:[^`]|``)*)`(?:@`(?:[^`]|``)*`)?(?:\*/)?(?: /\*!\d+)? ?(\w*)")
_LINE_BYTES = 4096
"""The beginning of a line that is looked at. Lines with rows have up to a gigabyte."""
_MOST_NAMES = 1000
"""A variable holds 128 KiB."""


def survey_mysql(output: Iterable[bytes]) -> tuple[int, dict[str, str]]:
    """Read the output of mysqldump, and return its size in bytes, and the variables for the preset.

    They have the quoted names of the databases, the users who own triggers, views and routines, one in each line, and
    whether there are triggers or functions.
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
        "HIVEMIND_DUMP_DATABASES": _join(databases),
        "HIVEMIND_DUMP_DEFINERS": _join(definers),
        "HIVEMIND_DUMP_PROGRAMS": "yes" if has_programs else "",
    }


def _join(names: set[bytes]) -> str:
    return b"\n".join(sorted(names)[:_MOST_NAMES]).decode(errors="replace").replace("\0", "")
