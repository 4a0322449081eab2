"""Read the files that Docker's log driver json-file writes.

Each line is an object with a log line, or a chunk of a long line:
``{"log":"text\\n","stream":"stdout","time":"2026-01-02T15:04:05.5Z"}``. Source: moby,
daemon/logger/jsonfilelog/jsonlog.
"""

import gzip
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path

import msgspec
from msgspec import Struct

from runtime.container_access import LogLines
from runtime.engine.docker.logs import LineJoiner
from runtime.engine.docker_api.multiplexed import Message

_BATCH_SIZE = 1000
_NANOSECONDS = len("2026-01-02T15:04:05.123456789")


class _LogRecord(Struct, frozen=True):
    time: str
    log: str = ""
    stream: str = "stdout"


_decoder = msgspec.json.Decoder(_LogRecord)


def json_files(folder: Path) -> list[Path]:
    """Return the log files in a container's directory, oldest first.

    For example: ``ID-json.log.2.gz``, ``ID-json.log.1``, ``ID-json.log``.
    """
    return sorted(folder.glob("*-json.log*"), key=lambda path: -_parse_rotation_number(path))


def _parse_rotation_number(path: Path) -> int:
    number = path.name.removesuffix(".gz").rpartition(".")[2]
    return int(number) if number.isdecimal() else 0


def read_json_log_files(paths: Sequence[Path]) -> Iterator[LogLines]:
    """Yield the lines of successive log files in batches, skipping damaged records. Raises OSError."""
    joiner = LineJoiner()
    for path in paths:
        with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
            while rows := list(islice(file, _BATCH_SIZE)):
                if lines := joiner.join_messages(
                    [message for row in rows if (message := _parse_log_record(row)) is not None]
                ):
                    yield lines
    if lines := joiner.close():
        yield lines


def _parse_log_record(row: bytes) -> Message | None:
    """Convert a log file record to the message that the engine's API would send, or None if it is damaged.

    The file omits the timestamp's trailing zeros, so they are restored here.
    """
    try:
        piece = _decoder.decode(row)
    except msgspec.DecodeError:
        return None
    time = piece.time
    if time.endswith("Z"):
        time = f"{time[:-1] if '.' in time else f'{time[:-1]}.':0<{_NANOSECONDS}}Z"
    return Message(2 if piece.stream == "stderr" else 1, f"{time} {piece.log}".encode(errors="replace"))
