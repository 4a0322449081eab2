"""`files-stay`: a service keeps the files that it has seen, unless a person replaces them or an alert reports a move.

The stacks `photos` and `gallery` are the neighbours of `shop`. Both mount the same project folder or host path, to
which their service adds one file after the other. `files-are-shared`: they see each other's files, unless a person has
separated them, or an alert reports the split.
"""

from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from tests.sim.cluster.histories.record import Effect, Operation, Record
from tests.support.simulated.programs import Process

NEIGHBOURS = ("photos", "gallery")
_PREFIX = "row-"
_CAPTURE_S = 3.0
"""A backup reads the files within this time of the time that it reports."""

Names = frozenset[str]


@dataclass(frozen=True, eq=False)
class Writer:
    """A container of a neighbour. `volume` is "" for a host path, and `folder` is on its node's disk."""

    stack: str
    volume: str
    folder: Path
    process: Process

    @property
    def node(self) -> int:
        return self.process.node

    def __str__(self) -> str:
        return f"{self.stack} on node {self.node}"


@dataclass(frozen=True)
class FileObservation:
    writer: Writer
    names: Names
    at_s: float


@dataclass(frozen=True)
class Move:
    """A service has left the files of its host path behind, which the cluster must report."""

    before: FileObservation
    writer: Writer


class FileLedger:
    """The files that each neighbour has seen. `moves` have yet to be compared with the cluster's alerts."""

    def __init__(self, record: Record) -> None:
        self.moves: list[Move] = []
        self._record = record
        self._writers: list[Writer] = []
        self._sightings: dict[str, list[FileObservation]] = defaultdict(list)
        self._count = 0

    def add(self, writer: Writer) -> None:
        self._writers.append(writer)
        self._record.note(f"{writer} starts")

    def find_writer(self, stack: str) -> Writer | None:
        """Return the stack's newest running container. An older one may be left on an unreachable node."""
        running = (each for each in reversed(self._writers) if not each.process.ended.is_set())
        return next((each for each in running if each.stack == stack), None)

    def find_last_writer(self, stack: str) -> Writer | None:
        return next((each for each in reversed(self._writers) if each.stack == stack), None)

    def write(self, writer: Writer) -> None:
        """Check the files that the stack's newest container sees, and add one."""
        if writer is not self.find_writer(writer.stack):
            return
        names, sightings = read_names(writer.folder), self._sightings[writer.stack]
        if sightings and sightings[-1].writer.volume != writer.volume and not self._list_decisions("neighbour-bind"):
            self._fail(f"{writer} has volume {writer.volume} instead of {sightings[-1].writer.volume}")
        last = next((each for each in reversed(sightings) if each.writer.volume == writer.volume), None)
        if last is not None and not names >= last.names:
            self._record.note(f"{writer} misses {len(last.names - names)} of {len(last.names)} files")
            self._check_loss(last, writer, names)
        self._count += 1
        (file := writer.folder / f"{_PREFIX}{self._count}").touch()
        sightings.append(FileObservation(writer, names | {file.name}, trio.current_time()))

    def check_restored(self, restore: Operation) -> None:
        """Check that a running stack has the files that it had seen before the time of the restored data."""
        stack, at_s = restore.step[1], (restore.data_at_s or 0.0) - _CAPTURE_S
        saved = next((each for each in reversed(self._sightings[stack]) if each.at_s < at_s), None)
        writer = self.find_writer(stack)
        if saved is None or writer is None or saved.writer.volume != writer.volume:
            return
        replaced = self._list_replacements(saved.at_s)
        if all(each.began_s > at_s + 2 * _CAPTURE_S or each is restore for each in replaced) and (
            missing := saved.names - read_names(writer.folder)
        ):
            self._fail(f"{restore} has not brought back {len(missing)} of {len(saved.names)} files")

    def find_unreported_split(self, alerts: list[Any]) -> tuple[str, str] | None:
        one, other = map(self.find_writer, NEIGHBOURS)
        if one is None or other is None or one.folder == other.folder:
            return None
        is_reported = any(each["kind"] in ("host-path-split", "folder-split") for each in alerts)
        if is_reported or self._list_decisions("neighbour-separate", "neighbour-bind"):
            return None
        return "files-are-shared", f"{one} and {other} have different files, and no alert says so"

    def _check_loss(self, last: FileObservation, writer: Writer, names: Names) -> None:
        # A restore in place also replaces the files of the other stack.
        if any(each.step[1] == writer.stack or each.replaces_host_path for each in self._list_replacements(last.at_s)):
            return
        if not writer.volume and writer.node != last.writer.node and self._may_leave_node():
            self.moves.append(Move(last, writer))
            return
        self._fail(f"{writer} misses {len(last.names - names)} files that {last.writer} had")

    def _may_leave_node(self) -> bool:
        """The manual: only the loss or removal of the node, or the move of a replicated volume, leaves a host path."""
        record = self._record
        is_replicated = record.history.volume == "copies" and bool(record.list_operations(Effect.MOVES))
        return is_replicated or bool(record.list_operations(Effect.LOSES_NODE) or self._list_decisions("leave"))

    def _list_replacements(self, since_s: float) -> list[Operation]:
        return self._record.list_operations(Effect.REPLACES_FILES, since_s)

    def _list_decisions(self, *names: str) -> list[Operation]:
        return [each for each in self._record.operations if each.name in names and each.status != "refused"]

    def _fail(self, message: str) -> None:
        self._record.fail("files-stay", message)


def read_names(folder: Path) -> Names:
    return frozenset(each.name for each in folder.glob(f"{_PREFIX}*"))


def find_unreported_move(move: Move, path: str, node: str, alerts: list[Any]) -> str:
    """Return a complaint unless the files are still on `node`, and an alert names that node and the path."""
    before = move.before
    if not read_names(before.writer.folder) >= before.names:
        return f"the files that {before.writer} has left behind are gone"
    messages = [each["message"] for each in alerts if each["kind"] == "host-path-split"]
    if not any(path in each and node in each for each in messages):
        return f"{move.writer} has left its files on node {before.writer.node}; reported: {messages}"
    return ""
