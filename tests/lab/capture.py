"""Records the packets on all interfaces of lab machines, loopback too."""

import base64
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

from tests.lab.commands import LabError, first_child
from tests.lab.debian import Machine

_RECORD = """
import select, socket, struct, sys
ETH_P_ALL, SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 3, 33, 263, 6
packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
packets.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 256 << 20)
with open(sys.argv[1], "wb") as file:
    print(flush=True)
    while packets in select.select([packets, sys.stdin], [], [])[0]:
        file.write(packets.recv(1 << 18))
_, dropped = struct.unpack("II", packets.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
sys.exit(f"{dropped} packets were dropped" if dropped else 0)
"""
"""Prints a line when it listens, and ends when its input is closed and no packet waits."""


class Capture:
    """Records during a ``with`` block, into `folder`. Raises LabError if a packet was lost."""

    def __init__(self, machines: Sequence[Machine], folder: Path) -> None:
        self._machines = machines
        self._folder = folder
        self._recorders: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        self._folder.mkdir()
        for machine in self._machines:
            assert machine.first is not None
            enter = ["nsenter", "-t", str(first_child(machine.first.pid)), "-n"]
            argv = [*enter, sys.executable, "-c", _RECORD, str(self._folder / machine.name)]
            recorder = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            self._recorders.append(recorder)
            assert recorder.stdout is not None
            recorder.stdout.readline()
        return self

    def __exit__(self, *_: object) -> None:
        for recorder in self._recorders:
            recorder.communicate()
        if any(recorder.returncode for recorder in self._recorders):
            raise LabError("the capture is incomplete")

    def find(self, texts: Mapping[str, str]) -> set[str]:
        """The names of the `texts` that some packet contains, as they are or in base64."""
        data = b"".join(file.read_bytes() for file in self._folder.iterdir())
        return {name for name, text in texts.items() if any(form in data for form in _list_encodings(text.encode()))}


def _list_encodings(text: bytes) -> list[bytes]:
    """`text`, and its base64 at each of the three alignments, without the end that depends on what follows."""
    return [text, *(base64.b64encode(text[skipped:])[:-4] for skipped in range(3))]
