"""A volume has one writer, and acknowledged rows disappear only by a person's decision or within a reported loss."""

from collections import defaultdict
from dataclasses import dataclass

import trio

from tests.sim.cluster.histories.record import Container, Effect, Operation, Record, Rows

_CAPTURE_S = 3.0
"""A backup reads the data within this time of the time that it reports."""
_ROUNDING_S = 0.1
_RETURN_S = 15.0
"""A node stops its outdated containers within this time of its return."""


@dataclass(frozen=True)
class Loss:
    """Rows that a failover may have lost. They were acknowledged from `first_s` to `last_s`."""

    volume: str
    rows: Rows
    first_s: float
    last_s: float
    found_s: float

    def is_within(self, most_lost_s: float) -> bool:
        return self.last_s - self.first_s <= most_lost_s + _ROUNDING_S


class Ledger:
    """The contents that each volume has had. `losses` have yet to be compared with the cluster's report."""

    def __init__(self, record: Record) -> None:
        self.losses: list[Loss] = []
        self._record = record
        self._states: dict[str, list[tuple[float, Rows]]] = defaultdict(lambda: [(0.0, ())])
        self._acknowledged_s: list[float] = []

    def get_rows(self, volume: str) -> Rows:
        return self._states[volume][-1][1]

    def read(self, db: Container) -> Rows:
        """Read the database's file, and check it against what was acknowledged."""
        file = db.folder / "rows"
        rows = tuple(map(int, file.read_text().split())) if file.exists() else ()
        self.observe(db, rows)
        return rows

    def observe(self, db: Container, rows: Rows) -> None:
        since_s, expected = self._states[db.volume][-1]
        if rows != expected:
            self._record.note(f"{db} finds {_describe(rows)} instead of {_describe(expected)}")
            self._check_change(db, rows, expected, since_s)
        self._states[db.volume].append((trio.current_time(), rows))

    def write(self, db: Container) -> None:
        """Append a row, and acknowledge it. Nothing is acknowledged if the volume was deleted."""
        if _is_deleted(self._record, db) or _is_left_behind(self._record, db):
            return
        self.read(db)
        row = len(self._acknowledged_s)
        if not (folder := db.folder).is_dir():
            return
        with (folder / "rows").open("a") as file:
            file.write(f"{row}\n")
        self.acknowledge(db)

    def acknowledge(self, db: Container) -> int:
        """Add the next row to the contents that were just observed, and return it."""
        row = len(self._acknowledged_s)
        self._acknowledged_s.append(trio.current_time())
        self._states[db.volume][-1] = (trio.current_time(), (*self.get_rows(db.volume), row))
        return row

    def list_states(self, volume: str, from_s: float, until_s: float) -> list[Rows]:
        """Return the contents in this period, with those that were last seen before it and first seen after it."""
        states = self._states[volume]
        before = [rows for at_s, rows in states if at_s < from_s][-1:]
        after = [rows for at_s, rows in states if at_s > until_s][:1]
        return [*before, *(rows for at_s, rows in states if from_s <= at_s <= until_s), *after]

    def check_restored(self, restore: Operation, databases: list[Container]) -> None:
        """Check that the deleted volume has returned with the rows that its backup must have had."""
        for db in databases:
            states = self._states[db.volume]
            saved = [rows for at_s, rows in states if at_s <= (restore.data_at_s or 0.0) - _ROUNDING_S][-1]
            if self.get_rows(db.volume)[: len(saved)] != saved:
                message = f"{restore} has brought back {_describe(self.get_rows(db.volume))}, not {_describe(saved)}"
                self._record.fail("data-stays", message)

    def _check_change(self, db: Container, rows: Rows, expected: Rows, since_s: float) -> None:
        decisions = self._record.list_operations(Effect.REPLACES_DATA | Effect.RESTORES, since_s - _CAPTURE_S)
        if any(self._permits(each, db.volume, rows) for each in decisions):
            return
        lost = expected[len(rows) :]
        if rows == expected[: len(rows)] and self._record.list_operations(Effect.LOSES_NODE, since_s):
            times = self._acknowledged_s
            self.losses.append(Loss(db.volume, lost, times[lost[0]], times[lost[-1]], trio.current_time()))
            return
        message = f"{db} finds {_describe(rows)} in volume {db.volume}, but {_describe(expected)} were acknowledged"
        self._record.fail("data-stays", message)

    def _permits(self, decision: Operation, volume: str, rows: Rows) -> bool:
        if decision.data_at_s is None:
            return any(rows == each[: len(rows)] for _, each in self._states[volume])
        states = self.list_states(volume, decision.data_at_s - _CAPTURE_S, decision.data_at_s + _CAPTURE_S)
        return rows in states


def check_writers(record: Record, writers: list[Container]) -> None:
    """`writers`: the databases of all namespaces that run and are not fenced, oldest first."""
    for position, db in enumerate(writers):
        for other in writers[:position]:
            has_same_name = (db.namespace, db.volume) == (other.namespace, other.volume)
            is_recreated = _is_deleted(record, other) and not _is_deleted(record, db)
            is_same_volume = has_same_name and not (is_recreated or _is_left_behind(record, other))
            if is_same_volume or db.folder == other.folder:
                message = f"{other} and {db} both write to volume {db.volume}"
                record.fail("one-writer", message)


def _is_deleted(record: Record, db: Container) -> bool:
    """Return whether a person has forced the deletion of the volume under the database."""
    return any(each.name == "volume-rm" for each in record.list_operations(Effect.STOPS, db.started_s))


def _is_left_behind(record: Record, db: Container) -> bool:
    """Return whether a restore has warned that it cannot stop the database, whose node is unreachable."""
    faults = record.list_operations(Effect.LOSES_NODE, trio.current_time() - _RETURN_S)
    return any(
        f"may still write to the replaced data of volume {db.volume};" in warning
        for fault in faults
        if fault.node == db.node
        for restore in record.list_operations(Effect.RESTORES, db.started_s)
        if restore.began_s > db.started_s
        for warning in restore.warnings
    )


def _describe(rows: Rows) -> str:
    return f"{len(rows)} rows up to {rows[-1]}" if rows else "no rows"
