"""Records the fields of log entries by feature level, in the lists of `entry_field_lists/` with one field a line.

    .venv/bin/python -m tests.consensus.entry_fields [--accept]

prints problems, or with --accept adds unlisted fields to the list of the newest level.

Fields added after level 1 must be in FIELDS_SINCE, or their commands in COMMANDS_SINCE
(consensus/log/feature_levels.py), so that older nodes never receive them. There are two exceptions: fields marked
`kept` in the list, which older nodes may drop because applying an entry does not depend on them, and fields of a new
struct, which are covered by the field that holds the struct.
"""

import argparse
import typing
from collections.abc import Iterator
from pathlib import Path

import msgspec

from consensus.commands.base import Command
from consensus.log import feature_levels
from consensus.log.entry import Entry

FOLDER = Path(__file__).with_name("entry_field_lists")


class Field(msgspec.Struct, frozen=True):
    """A field of a struct. The lists use `encoded`, its name in entries, so that the Python name may change."""

    kind: type[msgspec.Struct]
    name: str
    encoded: str
    has_default: bool

    def __str__(self) -> str:
        return f"{self.kind.__module__}.{self.kind.__qualname__}.{self.encoded}"


def fields(root: type[msgspec.Struct] = Entry) -> list[Field]:
    """The fields of `root` and of all structs within it. A struct without fields is listed as one unnamed field."""
    collected = []
    for kind in sorted(_structs(root, set()), key=lambda kind: (kind.__module__, kind.__qualname__)):
        known = msgspec.structs.fields(kind)
        collected += [Field(kind, field.name, field.encode_name, not field.required) for field in known]
        collected += [] if known else [Field(kind, "", "", True)]
    return collected


def _structs(hint: typing.Any, seen: set[type[msgspec.Struct]]) -> set[type[msgspec.Struct]]:
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        if hint not in seen:
            seen.add(hint)
            for field in msgspec.structs.fields(hint):
                _structs(field.type, seen)
        return seen
    for inner in typing.get_args(hint):
        _structs(inner, seen)
    return seen


class Listed(msgspec.Struct, frozen=True):
    level: int
    kept: bool = False


def listed() -> dict[str, Listed]:
    """The entry of each field in the lists."""
    entries = {}
    for level in range(1, feature_levels.LEVEL + 1):
        lines = _path(level).read_text().splitlines() if _path(level).exists() else []
        for name, *kept in map(str.split, lines):
            entries[name] = Listed(level, kept == ["kept"])
    return entries


def level_of(field: Field) -> int:
    """The feature level of a field according to consensus/log/feature_levels.py."""
    return max(
        feature_levels.get_introducing_level(field.kind), feature_levels.FIELDS_SINCE.get((field.kind, field.name), 1)
    )


def problems(current: list[Field], known: dict[str, Listed]) -> Iterator[str]:
    """Incompatibilities of `current` fields with older versions and older logs."""
    new_structs = _new_structs(current, known)
    for field in current:
        name, entry = str(field), known.get(str(field))
        if entry is None:
            yield (
                f"{name} is in no list of fields: enter it in FIELDS_SINCE or COMMANDS_SINCE "
                "(consensus/log/feature_levels.py) at a level that no cluster has yet, then "
                "`python -m tests.consensus.entry_fields --accept`"
            )
        elif entry.level != level_of(field) and not entry.kept and field.kind not in new_structs:
            yield (
                f"{name} came with level {entry.level} by the list, with {level_of(field)} by "
                "consensus/log/feature_levels.py; if nothing that is applied depends on it,"
                " write `kept` after it in the list"
            )
        elif (
            entry.level > max(1, feature_levels.get_introducing_level(field.kind))
            and not field.has_default
            and field.kind not in new_structs
        ):
            yield f"{name} has no default: entries of before level {entry.level} could not be read"
    for name in known.keys() - {str(field) for field in current}:
        yield f"{name} is gone or was renamed: entries that have it would lose it, or could not be read"


def _new_structs(current: list[Field], known: dict[str, Listed]) -> set[type[msgspec.Struct]]:
    """Structs added after level 1 within a field. Commands are excluded, because they need a level of their own."""
    old = {field.kind for field in current if (entry := known.get(str(field))) is None or entry.level == 1}
    return {field.kind for field in current if field.kind not in old and not issubclass(field.kind, Command)}


def _path(level: int) -> Path:
    return FOLDER / f"level_{level}.txt"


def accept() -> list[str]:
    """Add the unlisted fields to the list of the newest level, and return them."""
    path, known = _path(feature_levels.LEVEL), listed()
    fresh = [str(field) for field in fields() if str(field) not in known]
    lines = path.read_text().splitlines() if path.exists() else []
    path.write_text("".join(f"{line}\n" for line in sorted([*lines, *fresh])))
    return fresh


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--accept", action="store_true", help="add unlisted fields to the list of the newest level")
    if parser.parse_args().accept:
        print("".join(f"{line}\n" for line in accept()), end="")
    else:
        print("".join(f"{line}\n" for line in problems(fields(), listed())), end="")


if __name__ == "__main__":
    main()
