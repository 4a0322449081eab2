"""Builds the command lines that create and load database dumps inside a container.

A preset is a built-in script for a type of database. The scripts are in `presets/`.
"""

import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from importlib.resources import files
from typing import Literal

from consensus.model.backup import Dump
from consensus.model.workload import WorkloadSpec

_USER_COMMAND_WRAPPER = 'if command -v bash >/dev/null; then exec bash -e -o pipefail -c "$1"; fi; exec sh -e -c "$1"'
"""Runs a user's command, with `pipefail` if bash is available. Without it, a pipeline hides a failure in its first
command.
"""
_AWAIT_ACK_WRAPPER = '"$@" </dev/null || exit; printf %s "$0"; read -r line'
"""Prints an end marker after the output, and waits until the reader acknowledges it.

Docker drops output that is still unread 2 s after a command exits, yet still reports success.
"""
_FIXED_LENGTH_WRAPPER = 'head -c "$0" | "$@"'
"""Limits the input to a known length, because a TLS connection to an engine cannot be half-closed to signal EOF."""
_VARIABLE = re.compile(r"\$[{(]?([A-Za-z_][A-Za-z0-9_]*)(?:[})]|:?\?[^}]*\})?")
_FILE = re.compile(r"""--requirepass\s+"?\$\((?:cat\s|<)\s*["']?(/[^\s"')]+)""")


def build_dump_command(dump: Dump, mark: str) -> list[str]:
    """Return a command that prints the dump. If it succeeds, it then prints `mark` and waits for a line of input."""
    return ["sh", "-c", _AWAIT_ACK_WRAPPER, mark, *_build_script(dump, "dump")]


def build_restore_command(dump: Dump, size_bytes: int) -> list[str]:
    """Return a command that loads a dump of `size_bytes` bytes from its standard input."""
    return ["sh", "-c", _FIXED_LENGTH_WRAPPER, str(size_bytes), *_build_script(dump, "restore")]


def _build_script(dump: Dump, action: Literal["dump", "restore"]) -> list[str]:
    if dump.preset is None:
        return ["sh", "-c", _USER_COMMAND_WRAPPER, "sh", dump.command if action == "dump" else dump.restore_command]
    return build_preset_command(dump.preset, action)


def build_preset_command(preset: str, action: str) -> list[str]:
    """Return a command that calls the shell function `action` of a preset; see `presets/common.sh`."""
    return ["sh", "-c", "\n".join([read_preset_script("common"), read_preset_script(preset), action])]


def read_preset_script(name: str) -> str:
    return (files(__package__) / "presets" / f"{name}.sh").read_text()


def build_preset_environment(preset: str | None, spec: WorkloadSpec) -> dict[str, str]:
    """Return the environment variables that a preset needs in addition to the container's own.

    Only Redis needs any. Its image is not configured through variables, and the server overwrites its command line, so
    its port, password and configuration file must be read from the spec.
    """
    if preset != "redis":
        return {}
    given = [*(spec.entrypoint or ()), *(spec.command or ()), *(spec.args or ())]
    words, found = _split_into_shell_words(given), {}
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


def _split_into_shell_words(command: Sequence[str]) -> list[str]:
    """Split `command` into words, also splitting ``sh -c`` scripts and combined options such as ``--port 80``."""
    words: list[str] = []
    for before, word in zip(["", *command], command, strict=False):
        parts = [word]
        if re.fullmatch(r"-[a-z]*c", before) or (word.startswith("--") and before != "--requirepass"):
            # The server's own shell would fail on unbalanced quotes too.
            with suppress(ValueError):
                parts = shlex.split(word)
        words += parts
    return words
