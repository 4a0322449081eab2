"""Tests that each OOM kill raises the alert, which resolves on acknowledgement or after a day."""

from typing import Any

import pytest
import trio

from consensus import clock
from consensus.commands import AcknowledgeAlert
from consensus.replica.proposer import RaftlessTestProposer
from hivemind.node.monitors import oom_kill_watch
from hivemind.node.monitors.oom_kill_watch import ALERT_DURATION_S, OomKillWatch
from runtime.node.oom_kills import OomKill
from tests.consensus.apply.test_volume_backup import feed_with


class FakeOomKills(list[OomKill]):
    def poll(self) -> OomKill | None:
        return self.pop() if self else None

    def close(self) -> None:
        self.clear()


async def test_the_alert_tracks_oom_kills(
    nursery: trio.Nursery, autojump_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock, "now_s", trio.current_time)
    monkeypatch.setattr(oom_kill_watch, "CHECK_INTERVAL_S", 600)
    feed, kills = feed_with(), FakeOomKills()
    proposer = RaftlessTestProposer(feed.fsm, now_s=trio.current_time)
    nursery.start_soon(OomKillWatch("n1", feed.fsm, proposer, lambda: kills, trio.lowlevel.checkpoint).run)

    async def wait(seconds: float, *new: OomKill) -> str:
        kills.extend(new)
        await trio.sleep(seconds)
        return "".join(alert.message for alert in feed.state.alerts.values())

    assert await wait(601) == ""
    assert "the kernel killed the process postgres;" in await wait(601, OomKill(False, "postgres"))
    feed.accepted(AcknowledgeAlert("out-of-memory.n1", "admin"))
    assert await wait(601) == ""
    for _ in range(2):
        assert (await wait(ALERT_DURATION_S - 1, OomKill(True))).startswith(
            "the containers of node n1 together ran out"
        )
    assert await wait(1201) == ""
