"""Runs a command at a pseudo-terminal, and emulates what stays on its screen."""

import os
import pty
import re
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence

import pytest

from hivemind.cli import main

COLUMNS = 80
_TOKEN = re.compile(r"\x1b\[([0-9;?]*)(\w)|(.)", re.DOTALL)


def emulate(output: str) -> list[str]:
    """Return the lines of a terminal of `COLUMNS` after this output. Unknown control sequences fail the test."""
    lines, row, column = [""], 0, 0
    for argument, command, character in _TOKEN.findall(output):
        if command == "A":
            row -= int(argument or 1)
        elif (argument, command) == ("2", "K"):
            lines[row] = ""
        elif command:
            assert command == "m" or argument == "?25", (argument, command)
        elif character == "\r":
            column = 0
        else:
            if character == "\n" or column == COLUMNS:
                row, column = row + 1, 0
                lines += [""] * (row == len(lines))
            if character != "\n":
                lines[row] = lines[row][:column].ljust(column) + character + lines[row][column + 1 :]
                column += 1
    return [line.rstrip() for line in "\n".join(lines).rstrip().split("\n")]


def list_steps(lines: Sequence[str]) -> list[str]:
    """Return the finished steps of a deploy that have a duration, such as ``✔ Build``."""
    return [f"{found[1]} {found[2]}" for line in lines if (found := re.match(r"([✔✘]) (\w+) +\d[\d. min]* s", line))]


def record_at_terminal(arguments: Sequence[str], variables: Mapping[str, str]) -> tuple[int, str]:
    """Run `hivemind …` as a process at a pseudo-terminal. Returns the exit code and all that it has written."""
    outer, inner = pty.openpty()
    environment = {**os.environ, **variables, "TERM": "xterm", "COLUMNS": str(COLUMNS), "LINES": "24"}
    with subprocess.Popen(["cat"], stdin=outer, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as recorder:
        os.close(outer)
        command = [sys.executable, "-m", "hivemind", *arguments]
        with subprocess.Popen(command, stdin=inner, stdout=inner, stderr=inner, env=environment) as process:
            os.close(inner)
            output = recorder.communicate()[0]
    return process.returncode, output.decode()


def run_at_terminal(arguments: Sequence[str], variables: Mapping[str, str]) -> tuple[int, list[str]]:
    """Run `hivemind …` in this process, as a simulated cluster needs. Returns the exit code and the screen's lines."""
    outer, inner = pty.openpty()
    with tempfile.TemporaryFile() as recording:
        # `cat` ends with an I/O error when the terminal is closed.
        recorder = subprocess.Popen(["cat"], stdin=outer, stdout=recording, stderr=subprocess.DEVNULL)
        os.close(outer)
        with open(inner, "w", encoding="utf-8", buffering=1) as terminal, pytest.MonkeyPatch.context() as patch:
            for name, value in {**variables, "TERM": "xterm", "COLUMNS": str(COLUMNS), "LINES": "50"}.items():
                patch.setenv(name, value)
            patch.setattr(sys, "stdout", terminal)
            patch.setattr(sys, "stderr", terminal)
            with pytest.raises(SystemExit) as ended:
                main.cli.main(list(arguments), "hivemind")
        recorder.wait()
        recording.seek(0)
        return int(ended.value.code or 0), emulate(recording.read().decode())
