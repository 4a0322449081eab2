"""Tests that untrusted text cannot send control sequences to the terminal."""

import io
import os
import pty
import re
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hivemind.terminal.control_escaping import EscapingByteWriter

TEXT = "\x1b[31mred\x1b[0m\t\x1b]0;title\x07\x1b[2J\x9b1A"
SHOWN = "\x1b[31mred\x1b[0m\t\\x1b]0;title\\x07\\x1b[2J\\x9b1A"
PROGRAM = f"""
import click, sys
from hivemind.cli import main
from hivemind.terminal.progress import show_bar

def print_everywhere(**_):
    click.echo({TEXT!r}, color=True)
    print({TEXT!r}, file=sys.stderr)
    with show_bar("starting") as progress:
        progress.update(0, 1, {TEXT!r})
        progress.say({TEXT!r})

main.cli = print_everywhere
main.main()
"""
ENVIRONMENT = {**os.environ, "PYTHONUTF8": "1", "TERM": "xterm"}


class Terminal(io.TextIOWrapper):
    def isatty(self):
        return True


@pytest.mark.slow
def test_a_terminal_gets_colours_but_no_other_control_sequence():
    outer, inner = pty.openpty()
    try:
        subprocess.run([sys.executable, "-c", PROGRAM], stdout=inner, stderr=inner, env=ENVIRONMENT, check=True)
        os.write(inner, b"END")
        shown = b""
        while not shown.endswith(b"END"):
            shown += os.read(outer, 65536)
    finally:
        os.close(outer)
        os.close(inner)
    assert shown.decode().split("\r\n")[:2] == [SHOWN, SHOWN]
    assert not re.search("\x1b]|\x1b\\[2J|\x9b", shown.decode())
    assert "\x1b[?25l" in shown.decode(), "the progress bar still hides the cursor"


def test_a_pipe_gets_the_text_as_it_is():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, env=ENVIRONMENT, check=True)
    assert done.stdout.decode() == f"{TEXT}\n"


def written(pieces, kind=Terminal):
    stream = kind(io.BytesIO())
    output = EscapingByteWriter(stream)
    for piece in pieces:
        output.write(piece)
    return stream.buffer.getvalue()


@given(st.lists(st.sampled_from([b"\x1b", b"[", b"]", b"31", b"m", b"J", b"\x07", b"\xc2", b"\x9b", b"\xa4", b"\n"])))
def test_logs_are_filtered_alike_wherever_they_are_cut(pieces):
    pieces = [*pieces, b"\n"]
    shown = written(pieces)
    assert shown == written([b"".join(pieces)])
    assert re.sub(r"\x1b\[\d*m|\n", "", shown.decode()).isprintable()
    assert written(pieces, io.TextIOWrapper) == b"".join(pieces)
