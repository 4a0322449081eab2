"""Tests that the leader sends each alert and its resolution once, in batches, despite receiver and leader failures."""

import random
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus import commands as c
from consensus.encoding.timestamp import format_utc
from consensus.log.errors import Unavailable
from consensus.model.alert import Alert, AlertKind, Severity
from consensus.model.alert_receiver import AlertmanagerTarget, AlertReceiver, HeartbeatTarget, Silence, WebhookTarget
from consensus.outcomes import Refusal
from consensus.replica.proposer import CommittedCommand
from hivemind.alerting.notifier import AlertNotifier, NotificationTiming
from hivemind.alerting.pending_notifications import AlertNotification
from hivemind.exports.delivery import TargetAway
from tests.consensus.making import Feed
from tests.sim.orchestrator_world import Leadership

BEGIN_S = 5000.0
OPS = AlertReceiver(name="ops", webhook=WebhookTarget(url="http://ops.example"))


@pytest.fixture
def autojump_clock() -> trio.testing.MockClock:
    return trio.testing.MockClock(autojump_threshold=0)


def make_alert(subject: str, kind: AlertKind = AlertKind.NODE_LOST, severity: Severity = Severity.CRITICAL) -> Alert:
    return Alert(
        id=kind.get_lifecycle_id(subject),
        severity=severity,
        resource=f"node/{subject}",
        message=f"{subject} does not respond",
        created_at_s=BEGIN_S,
        kind=kind,
        subject=subject,
    )


class NotifierCluster:
    """A cluster with notifiers, whose messages are recorded as (receiver, ids of new alerts, ids of ended ones)."""

    def __init__(self) -> None:
        self.feed = Feed()
        self.sent: list[tuple[str, list[str], list[str]]] = []
        self.lasting: list[list[str]] = []
        self.away: set[str] = set()
        self.attempts = 0
        self.record_failures = 0

    def now_s(self) -> float:
        return BEGIN_S + trio.current_time()

    async def send(self, receiver: AlertReceiver, notice: AlertNotification) -> str:
        self.attempts += 1
        await trio.sleep(0.1)
        if receiver.name in self.away:
            raise TargetAway("no answer")
        self.lasting.append([each.id for each in notice.lasting])
        self.sent.append((receiver.name, [each.id for each in notice.begun], [each.id for each in notice.ended]))
        return ""

    async def propose(self, command: c.AnyCommand, *, timeout_s: float = 10.0) -> CommittedCommand:
        await trio.lowlevel.checkpoint()
        if self.record_failures:
            self.record_failures -= 1
            raise Unavailable("no leader")
        return CommittedCommand(self.feed.fsm.index, self.feed(command))

    def notifier(self) -> AlertNotifier:
        return AlertNotifier(
            self.feed.fsm,
            self,
            Leadership(),
            self,  # type: ignore[arg-type]
            rng=random.Random(1),
            now_s=self.now_s,
            pace=NotificationTiming(),
        )

    async def lead(self, seconds: float, during: Callable[[], Any] = lambda: None) -> None:
        """A leader for so long, which then is lost."""
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.notifier().run)
                await trio.sleep(0.5)
                during()


async def test_simultaneous_alerts_are_batched_into_one_message(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    world.feed.accepted(c.CreateAlertReceiver(OPS), c.RaiseAlert(make_alert("n1")))

    def during() -> None:
        world.feed.accepted(c.RaiseAlert(make_alert("n2")), c.RaiseAlert(make_alert("n3")))

    await world.lead(60, during)
    assert world.sent == [("ops", ["node-lost.n1", "node-lost.n2", "node-lost.n3"], [])]
    world.feed.accepted(c.ResolveAlert("node-lost.n1"), c.ResolveAlert("node-lost.n3"))
    await world.lead(60)
    assert world.sent[1:] == [("ops", [], ["node-lost.n1", "node-lost.n3"])]
    await world.lead(600)
    assert len(world.sent) == 2, "a new leader repeats nothing"


async def test_heartbeats_continue_while_there_is_a_leader(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    world.feed.accepted(c.CreateAlertReceiver(OPS), c.RaiseAlert(make_alert("n1")))
    beating = AlertReceiver(name="ops", heartbeat=HeartbeatTarget(secret="url"))
    world.feed.fsm.state = replace(
        world.feed.state, alert_receivers=world.feed.state.alert_receivers.set("ops", beating)
    )
    await world.lead(150)
    await trio.sleep(600)
    assert world.sent == [("ops", [], [])] * 3
    world.away.add("ops")
    await world.lead(25)
    assert world.attempts == 3 + 3, "a failed one is repeated before the monitor misses it"


async def test_a_dead_receiver_delays_no_other(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    world.away.add("ops")
    world.feed.accepted(c.CreateAlertReceiver(OPS), c.RaiseAlert(make_alert("n1")))
    world.feed.accepted(c.CreateAlertReceiver(AlertReceiver(name="dev", webhook=OPS.webhook)))
    await world.lead(600)
    assert world.sent == [("dev", ["node-lost.n1"], [])]
    assert world.attempts < 20, "pauses grow"
    world.away.clear()
    await world.lead(60)
    assert world.sent[1:] == [("ops", ["node-lost.n1"], [])]


async def test_an_up_to_date_receiver_reports_no_problem(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    world.away.add("ops")
    world.feed.accepted(c.CreateAlertReceiver(OPS), c.RaiseAlert(make_alert("n1")))
    notifier = world.notifier()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        await trio.sleep(60)
        assert notifier.status().message == "ops: no answer"
        world.feed.accepted(c.ResolveAlert("node-lost.n1"))
        await trio.sleep(120)
        assert notifier.status().state == "working"
        nursery.cancel_scope.cancel()


async def test_an_unrecorded_message_is_not_repeated(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    world.record_failures = 5
    world.feed.accepted(c.CreateAlertReceiver(OPS), c.RaiseAlert(make_alert("n1")))
    await world.lead(600)
    assert len(world.sent) == 1
    assert list(world.feed.state.sent_alerts) == ["ops/node-lost.n1"]


async def test_silenced_alerts_are_sent_when_the_silence_ends(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    silence = Silence(name="work", subject="n1", until=format_utc(BEGIN_S + 300))
    world.feed.accepted(c.CreateAlertReceiver(OPS), c.CreateSilence(silence))
    world.feed.accepted(c.RaiseAlert(make_alert("n1")), c.RaiseAlert(make_alert("n2")))
    await world.lead(280)
    assert world.sent == [("ops", ["node-lost.n2"], [])]
    await world.lead(60)
    assert world.sent[1:] == [("ops", ["node-lost.n1"], [])]


async def test_less_severe_alerts_and_other_namespaces_are_filtered_out(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    for receiver in (
        AlertReceiver(name="night", min_severity=Severity.CRITICAL, webhook=OPS.webhook),
        AlertReceiver(name="shop", namespaces=["shop"], webhook=OPS.webhook),
    ):
        world.feed.accepted(c.CreateAlertReceiver(receiver))
    mild = make_alert("n2", AlertKind.DISK_FULL, Severity.WARNING)
    world.feed.accepted(c.RaiseAlert(make_alert("n1")), c.RaiseAlert(mild))
    await world.lead(60)
    assert world.sent == [("night", ["node-lost.n1"], [])]


async def test_firing_alerts_are_resent_to_alertmanager(autojump_clock: trio.testing.MockClock) -> None:
    world = NotifierCluster()
    receiver = AlertReceiver(name="am", alertmanager=AlertmanagerTarget(url="http://alertmanager:9093"))
    world.feed.accepted(c.CreateAlertReceiver(receiver), c.RaiseAlert(make_alert("n1")))
    await world.lead(330)
    assert world.sent == [("am", ["node-lost.n1"], []), *[("am", [], [])] * 5]
    assert world.lasting[1:] == [["node-lost.n1"]] * 5


def test_a_deleted_receiver_is_forgotten() -> None:
    world = NotifierCluster()
    world.feed.accepted(c.CreateAlertReceiver(OPS), c.RaiseAlert(make_alert("n1")))
    world.feed.accepted(c.RecordSentAlerts("ops", [make_alert("n1")]), c.DeleteAlertReceiver("ops"))
    assert not world.feed.state.sent_alerts
    assert isinstance(world.feed(c.RecordSentAlerts("ops", [make_alert("n1")])), Refusal)
