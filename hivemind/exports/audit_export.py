"""Export the audit log to the log export target, as one JSON line per record.

Every node has all records, so only the leader sends them. It stores the export position in the replicated state, and
the next leader resumes from there. If a leader fails between sending and storing, one batch is sent again, with the
same line IDs.
"""

from collections.abc import Awaitable, Callable

import msgspec
import trio

from consensus.commands import MarkAuditExport
from consensus.log.feature_levels import EXPORTED_AUDIT
from consensus.model.audit import AUDIT_EXPORT, AuditRecord, ExportMark
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.exports.delivery import RetryingDelivery
from hivemind.exports.log_lines import LogChunk, LogOrigin, LogPosition
from runtime.container_access import LogLine
from runtime.preloading import preloaded
lazy from api.routes.audit import make_audit_item
lazy from hivemind.exports.log_shipper import LogShipper

BATCH_SIZE = 500
MIN_BATCH_INTERVAL_S = 1.0
"""The minimum interval between partial batches, because each batch costs a Raft log entry."""
_ORIGIN = LogOrigin(node="cluster", container="hivemind-audit", id="hivemind-audit", level="info")
"""The origin of audit lines. It is the same on every leader, so that targets can detect duplicates."""
WhileLeading = Callable[[Callable[[int], Awaitable[None]]], Awaitable[None]]
"""A function that runs its argument in every term in which this node leads, once its state has caught up."""


class AuditExport:
    """Sends the audit records that have not been exported yet."""

    def __init__(self, fsm: StateMachine, proposer: Proposer, while_leading: WhileLeading) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self.while_leading = while_leading

    @preloaded
    async def send(self, courier: LogShipper, delivery: RetryingDelivery, begin_s: float) -> None:
        """Export the records from the Unix time `begin_s` onwards, until cancelled."""
        while self._fsm.state.feature_level < EXPORTED_AUDIT:
            await self._fsm.watch.wait_past_index(self._fsm.watch.index)
        mark = self._fsm.state.export_marks.get(AUDIT_EXPORT)
        last = 0 if mark is None else mark.number
        is_resumed = mark is not None and mark.begin_s == begin_s
        while True:
            while self._fsm.state.next_audit_number <= last + 1:
                await self._fsm.watch.wait_past_index(self._fsm.watch.index)
            state = self._fsm.state
            # The retained records are numbered consecutively.
            first = max(last + 1, state.next_audit_number - len(state.audit))
            if is_resumed and first > last + 1:
                delivery.drop(first - last - 1, "the audit log dropped records before they were sent")
            records = [state.audit[number] for number in range(first, min(first + BATCH_SIZE, state.next_audit_number))]
            if parts := [_make_log_chunk(record) for record in records if record.time_s >= begin_s]:
                await courier.send_splitting_if_too_large(parts)
            last, is_resumed = records[-1].number, True
            await self._store_export_position(ExportMark(name=AUDIT_EXPORT, number=last, begin_s=begin_s))
            if len(records) < BATCH_SIZE:
                await trio.sleep(MIN_BATCH_INTERVAL_S)

    async def _store_export_position(self, mark: ExportMark) -> None:
        await retry_until_committed(self._proposer, MarkAuditExport(mark))


def _make_log_chunk(record: AuditRecord) -> LogChunk:
    """Wrap an audit record as a log line.

    Its position encodes the record number, which determines the line's ID.
    """
    line = LogLine("stdout", record.time_s, msgspec.json.encode(make_audit_item(record)))
    return LogChunk(_ORIGIN, LogPosition(record.time_s, record.number - 1), [line])
