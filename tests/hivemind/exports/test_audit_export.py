"""Tests that audit records are exported exactly once, also across leader changes."""

import json
import random
from collections.abc import Sequence
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.audit import AuditNote
from consensus.replica.proposer import RaftlessTestProposer
from consensus.replica.state_machine import StateMachine
from hivemind.exports.audit_export import AuditExport
from hivemind.exports.delivery import RejectedItems, RetryingDelivery, TargetAway
from hivemind.exports.log_formats import encode_elasticsearch_bulk
from hivemind.exports.log_lines import LogChunk
from hivemind.exports.log_shipper import LogShipper
from tests.consensus.making import ADMIN, CLUSTER

BEGIN_S = 1000.0


class AuditExportCluster:
    """A cluster, and a target that notes the id of each document with the number of its record."""

    def __init__(self) -> None:
        self.fsm = StateMachine()
        self.proposer = RaftlessTestProposer(self.fsm, now_s=lambda: BEGIN_S)
        self.delivery = RetryingDelivery("logging", random.Random(1))
        self.documents: list[tuple[str, int]] = []
        self.is_away = False

    async def send(self, parts: Sequence[LogChunk]) -> RejectedItems:
        if self.is_away:
            raise TargetAway("it is off")
        rows: list[Any] = [json.loads(row) for row in encode_elasticsearch_bulk(parts, "logs").splitlines()]
        for action, document in zip(rows[::2], rows[1::2], strict=True):
            self.documents.append((action["create"]["_id"], json.loads(document["message"])["id"]))
        return RejectedItems()

    async def note(self, count: int, time_s: float = BEGIN_S) -> None:
        note = AuditNote(time_s=time_s, user_id="ann", address="10.0.0.1", action="POST /deploy")
        await self.proposer.propose(c.RecordAccess(notes=[note] * count))

    async def lead(self) -> list[int]:
        """Be the leader for a minute, and return the numbers of all records that the target has."""
        with trio.move_on_after(60):
            export = AuditExport(self.fsm, self.proposer, None)
            await export.send(LogShipper(self, self.delivery), self.delivery, BEGIN_S)
        return [number for _, number in self.documents]


async def make_cluster(level: int = LEVEL) -> AuditExportCluster:
    site = AuditExportCluster()
    await site.proposer.propose(c.FoundCluster(replace(CLUSTER, feature_level=level), ADMIN))
    return site


async def test_each_leader_continues_where_the_last_one_stopped(autojump_clock: MockClock) -> None:
    site = await make_cluster()
    await site.note(2, BEGIN_S - 1)
    await site.note(600)
    assert await site.lead() == list(range(3, 603))
    await site.note(5)
    site.is_away = True
    assert await site.lead() == list(range(3, 603))
    site.is_away = False
    assert await site.lead() == list(range(3, 608))
    assert len(dict(site.documents)) == 605
    index = site.fsm.index
    await site.lead()
    assert (site.fsm.index, site.delivery.dropped) == (index, 0)


async def test_pruned_records_are_counted_as_dropped(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    monkeypatch.setattr("consensus.apply.draft.MAX_AUDIT_RECORDS", 10)
    site = await make_cluster()
    await site.note(1)
    await site.lead()
    await site.note(13)
    assert (await site.lead(), site.delivery.dropped) == ([1, *range(5, 15)], 3)


async def test_nothing_is_sent_while_the_position_cannot_be_stored(autojump_clock: MockClock) -> None:
    site = await make_cluster(3)
    await site.note(1)
    assert await site.lead() == []
