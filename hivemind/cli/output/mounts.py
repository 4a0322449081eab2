"""Format the locations of mounts for CLI output. Does no I/O. Older servers return no mounts."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from hivemind.terminal.control_escaping import escape_control_sequences


def format_mounts(mounts: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return a line for each mount, and then say how to reach the live files of each outdated folder."""
    names = [f"{'/'.join(filter(None, (each['service'], each['container'])))}:{each['mount_path']}" for each in mounts]
    lines = [
        f"{name:{max(map(len, names))}}  {each['source'] + ' is ' if each['source'] else ''}{_describe(each)}"
        for name, each in zip(names, mounts, strict=True)
    ]
    return [escape_control_sequences(line) for line in (*lines, *_explain_outdated_sources(mounts))]


def _describe(mount: Mapping[str, Any]) -> str:
    return ("in " if mount["source"] and mount["kind"] == "volume" else "") + str(mount["location"])


def _explain_outdated_sources(mounts: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    # Of several mounts of a source, the last one in this order offers the most.
    ranked = sorted(mounts, key=lambda each: (bool(each["edit_command"]), bool(each["read_command"])))
    for source, mount in sorted({each["source"]: each for each in ranked if each["is_source_outdated"]}.items()):
        yield f"{mount['source_folder'] or source} is only an old copy: containers write to volume {mount['volume']}."
        for label, key in (("Read", "read_command"), ("Edit", "edit_command")):
            if mount[key]:
                yield f"  {label} the live files: {mount[key]}"
