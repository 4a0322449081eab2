"""Sends the audit log to the target of the logs, as one line of JSON for each record.

Every node has all records, so only the leader sends them. It stores in the replicated state how far the target has
them, and the next leader goes on from there. A leader that ends between sending and storing leaves one batch to be sent
again; the lines then have the same ids.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import msgspec
import trio

from api.routes.audit import audit_item
from consensus.commands import MarkAuditExport
from consensus.log.features import EXPORTED_AUDIT
from consensus.model.audit import AUDIT_EXPORT, AuditRecord, ExportMark
from consensus.replica.attempts import insist
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.exports.courier import Courier
from hivemind.exports.delivery import Delivery
from hivemind.exports.log_lines import LogOrigin, LogPart, Position
from runtime.container_access import LogLine

BATCH = 500
GATHER_S = 1.0
"""The shortest time between two batches that are not full: each costs an entry of the cluster's log."""
_ORIGIN = LogOrigin(node="cluster", container="hivemind-audit", id="hivemind-audit", level="info")
"""The same at every leader, so that targets recognise a repeated line."""
WhileLeading = Callable[[Callable[[int], Awaitable[None]]], Awaitable[None]]
"""Runs its argument in each term in which this node leads, after the replica has caught up."""


class AuditExport:
    """Sends the records that the target lacks."""

    def __init__(self, fsm: StateMachine, proposer: Proposer, while_leading: WhileLeading) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self.while_leading = while_leading

    async def send(self, courier: Courier, delivery: Delivery, begin_s: float) -> None:
        """Send the records from `begin_s` (Unix time) on, until cancelled."""
        while self._fsm.state.feature_level < EXPORTED_AUDIT:
            await self._fsm.watch.wait_past(self._fsm.watch.index)
        mark = self._fsm.state.export_marks.get(AUDIT_EXPORT)
        last = 0 if mark is None else mark.number
        is_resumed = mark is not None and mark.begin_s == begin_s
        while True:
            while self._fsm.state.next_audit_number <= last + 1:
                await self._fsm.watch.wait_past(self._fsm.watch.index)
            state = self._fsm.state
            # The kept records have consecutive numbers.
            first = max(last + 1, state.next_audit_number - len(state.audit))
            if is_resumed and first > last + 1:
                delivery.drop(first - last - 1, "the audit log dropped records before they were sent")
            records = [state.audit[number] for number in range(first, min(first + BATCH, state.next_audit_number))]
            if parts := [_make_part(record) for record in records if record.time_s >= begin_s]:
                await courier.deliver(parts)
            last, is_resumed = records[-1].number, True
            await self._store(ExportMark(name=AUDIT_EXPORT, number=last, begin_s=begin_s))
            if len(records) < BATCH:
                await trio.sleep(GATHER_S)

    async def _store(self, mark: ExportMark) -> None:
        await insist(self._proposer, MarkAuditExport(mark))


def _make_part(record: AuditRecord) -> LogPart:
    """The position gives the line the record's number, from which its id at the target is made."""
    line = LogLine("stdout", record.time_s, msgspec.json.encode(audit_item(record)))
    return LogPart(_ORIGIN, Position(record.time_s, record.number - 1), [line])
