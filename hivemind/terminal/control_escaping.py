"""Escape control sequences in untrusted text, such as logs and charts, before it reaches the terminal.

Colours, tabs and line endings pass through. All other control characters are shown as escapes, because they can move
the cursor, set the window title or write to the clipboard. Output to pipes and files is not modified.
"""

import codecs
import io
import os
import re
import sys
from typing import BinaryIO, TextIO

lazy from click import _compat

_CONTROL = re.compile(r"(?!\x1b\[[0-9;:]*m)[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
_UNFINISHED_COLOUR = re.compile(r"\x1b(?:\[[0-9;:]{0,64})?\Z")
_STDOUT = 1
_DEFAULT_COLUMNS = 80


def escape_control_sequences(text: str) -> str:
    return _CONTROL.sub(lambda match: ascii(match[0])[1:-1], text)


class _EscapingWriter(io.TextIOWrapper):
    def write(self, text: str, /) -> int:
        super().write(escape_control_sequences(text))
        return len(text)


def install_output_escaping() -> None:
    """Wrap stdout and stderr so that terminal output is escaped.

    `sys.__stdout__` and `sys.__stderr__` stay unfiltered.
    """
    if sys.platform == "win32":
        _prepare_windows_streams()
    sys.stdout, sys.stderr = _wrap_terminal_stream(sys.stdout), _wrap_terminal_stream(sys.stderr)


def _prepare_windows_streams() -> None:
    """On Windows, use UTF-8 and Unix newlines for pipes and files, and stop click from bypassing the filter."""
    # click would write directly to the console handle. It need not, because Python's own streams support all
    # characters.
    vars(_compat)["_get_windows_console_stream"] = lambda stream, encoding, errors: None
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not stream.isatty():
            stream.reconfigure(encoding="utf-8", errors=stream.errors, newline=None if stream is sys.stdin else "\n")


def _wrap_terminal_stream(stream: TextIO) -> TextIO:
    if not isinstance(stream, io.TextIOWrapper) or not stream.isatty():
        return stream
    # Open a separate file object with closefd=False, so that closing this wrapper does not close `stream`. Use `open`
    # rather than `io.FileIO`, which on Windows would send the wrong encoding to a console.
    buffer = open(stream.fileno(), "wb", io.DEFAULT_BUFFER_SIZE, closefd=False)  # noqa: SIM115
    return _EscapingWriter(buffer, stream.encoding, stream.errors, line_buffering=True, write_through=True)


def get_unfiltered_stream(stream: TextIO) -> TextIO:
    """Return the unfiltered standard stream behind `stream`, for Hivemind's own control sequences."""
    if not isinstance(stream, _EscapingWriter):
        return stream
    return (sys.__stdout__ if stream is sys.stdout else sys.__stderr__) or stream


class EscapingByteWriter:
    """Writes a container's raw output to a standard stream, escaping control sequences if it is a terminal.

    The output may be split at any byte, even inside a character or a colour code.
    """

    def __init__(self, stream: TextIO) -> None:
        self._buffer: BinaryIO = stream.buffer
        self._is_terminal = stream.isatty()
        self._decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        self._unfinished = ""

    def write(self, data: bytes) -> None:
        if self._is_terminal:
            text = self._unfinished + self._decoder.decode(data)
            cut = found.start() if (found := _UNFINISHED_COLOUR.search(text)) else len(text)
            data, self._unfinished = escape_control_sequences(text[:cut]).encode(), text[cut:]
        self._buffer.write(data)
        self._buffer.flush()


def measure_terminal_width() -> int:
    """Return the terminal's width, like `shutil.get_terminal_size` but without its slow import.

    Importing shutil also imports three compression modules.
    """
    given = os.environ.get("COLUMNS", "").strip()
    if given.isdecimal() and int(given) > 0:
        return int(given)
    try:
        return os.get_terminal_size(_STDOUT).columns or _DEFAULT_COLUMNS
    except OSError:
        return _DEFAULT_COLUMNS
