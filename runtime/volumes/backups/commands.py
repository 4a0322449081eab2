"""The command lines that make and load dumps in a container. The scripts of the presets are in `presets/`."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from importlib.resources import files
from typing import Literal

from consensus.model.backup import Dump
from consensus.model.workload import WorkloadSpec

_OWN = 'if command -v bash >/dev/null; then exec bash -e -o pipefail -c "$1"; fi; exec sh -e -c "$1"'
"""Runs a user's command. Without `pipefail`, which not every sh has, a pipeline hides the failure of its first part."""
_UNTIL_READ = '"$@" </dev/null || exit; printf %s "$0"; read -r line'
"""Prints a mark after the output, and stays until the mark was read.

Docker drops the output that is still unread 2 s after a command's end, and reports success all the same.
"""
_OF_LENGTH = 'head -c "$0" | "$@"'
"""Ends the input by its length: a connection to an engine with TLS cannot be closed in one direction."""
_VARIABLE = re.compile(r"\$[{(]?([A-Za-z_][A-Za-z0-9_]*)(?:[})]|:?\?[^}]*\})?")
_FILE = re.compile(r"""--requirepass\s+"?\$\((?:cat\s|<)\s*["']?(/[^\s"')]+)""")


def build_dump_command(dump: Dump, mark: str) -> list[str]:
    """Return a command that prints the dump. If it succeeds, it then prints `mark` and waits for a line of input."""
    return ["sh", "-c", _UNTIL_READ, mark, *_build_script(dump, "dump")]


def build_restore_command(dump: Dump, size_bytes: int) -> list[str]:
    """Return a command that loads a dump of this size from its input."""
    return ["sh", "-c", _OF_LENGTH, str(size_bytes), *_build_script(dump, "restore")]


def _build_script(dump: Dump, action: Literal["dump", "restore"]) -> list[str]:
    if dump.preset is None:
        return ["sh", "-c", _OWN, "sh", dump.command if action == "dump" else dump.restore_command]
    return build_preset_command(dump.preset, action)


def build_preset_command(preset: str, action: str) -> list[str]:
    """Return a command that calls a function of a preset: see `presets/common.sh`."""
    return ["sh", "-c", "\n".join([read_preset("common"), read_preset(preset), action])]


def read_preset(name: str) -> str:
    return (files(__package__) / "presets" / f"{name}.sh").read_text()


def build_environment(preset: str | None, spec: WorkloadSpec) -> dict[str, str]:
    """Return the variables that a preset needs beside the container's own.

    The image of Redis has no variables, and the server overwrites its command line. So only the spec tells its port,
    its password and its file of settings.
    """
    if preset != "redis":
        return {}
    given = [*(spec.entrypoint or ()), *(spec.command or ()), *(spec.args or ())]
    words, found = _split_scripts(given), {}
    for word, value in zip(words, [*words[1:], ""], strict=False):
        if word == "--port" and value.isdecimal():
            found["PORT"] = value
        elif word == "--requirepass":
            found["PASSWORD"] = value
            if variable := _VARIABLE.fullmatch(value):
                found["VARIABLE"] = variable[1]
        elif word.endswith(".conf"):
            found["CONFIG"] = word
    if file := _FILE.search(" ".join(given)):
        found |= {"PASSWORD": "", "PASSWORD_FILE": file[1]}
    return {f"HIVEMIND_REDIS_{name}": value for name, value in found.items()}


def _split_scripts(command: Sequence[str]) -> list[str]:
    """Return the words of `command`, with those of the scripts of ``sh -c`` and of options such as ``--port 80``."""
    words: list[str] = []
    for before, word in zip(["", *command], command, strict=False):
        parts = [word]
        if re.fullmatch(r"-[a-z]*c", before) or (word.startswith("--") and before != "--requirepass"):
            # The server's own shell fails at unbalanced quotes, too.
            with suppress(ValueError):
                parts = shlex.split(word)
        words += parts
    return words
