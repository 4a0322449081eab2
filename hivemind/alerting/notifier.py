"""Sends the alerts of the cluster while this node leads."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import NoReturn

import structlog
import trio
from msgspec import Struct

from api.interfaces.exports import ExportStatus
from consensus.commands import RecordSentAlerts
from consensus.encoding.digest import digest_row
from consensus.model.alert_receiver import AlertReceiver
from consensus.model.quantity import duration_s
from consensus.queries.owners import explain_stop
from consensus.replica.attempts import insist
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.alerting.notice import Notice, next_end_of_silence_s, notice_for
from hivemind.alerting.senders import Senders
from hivemind.exports.delivery import TargetAway, TargetRefuses
from hivemind.orchestrator.leading import while_leading
from hivemind.orchestrator.raft_view import RaftView
from runtime.backoff import Backoff
from runtime.supervision.containment import explain
from runtime.supervision.problems import end_problem, note_problem
from runtime.supervision.workers import Workers

log = structlog.get_logger()

_BEAT_AGAIN_S = 10.0


class Pace(Struct, frozen=True, kw_only=True):
    """The intervals at which alerts are sent.

    Attributes:
        gather_s: how long alerts are gathered before they are sent as one message.
        pause_s: the least time between two messages to a receiver, for alerts that come and go.
        retry_s, last_retry_s: the first and the longest pause after a failure.
        repeat_s: how often Alertmanager gets the alerts that last. It forgets them after 5 minutes.
    """

    gather_s: float = 10.0
    pause_s: float = 30.0
    retry_s: float = 2.0
    last_retry_s: float = 60.0
    repeat_s: float = 60.0


FAST = Pace(gather_s=0.5, pause_s=0.5, retry_s=0.2)
"""For clusters on one machine."""


class AlertNotifier:
    """`now_s`: Unix time. `describe_crash_loop` returns "" unless this daemon keeps crashing."""

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        senders: Senders,
        *,
        rng: random.Random,
        now_s: Callable[[], float],
        pace: Pace | None = None,
        describe_crash_loop: Callable[[], str] = str,
    ) -> None:
        self._describe_crash_loop = describe_crash_loop
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._senders = senders
        self._rng = rng
        self._now_s = now_s
        self._pace = pace or Pace()
        self._leads = False
        self._problems: dict[str, str] = {}
        self._sent = 0

    def status(self) -> ExportStatus:
        if not self._fsm.state.alert_receivers:
            return ExportStatus(name="alerts", state="off")
        problems = "; ".join(f"{name}: {problem}" for name, problem in sorted(self._problems.items()))
        return ExportStatus(
            name="alerts",
            state="failing" if problems else "working",
            message=problems if self._leads else "the leader sends them",
            sent=self._sent,
        )

    async def run(self) -> None:
        """Until cancelled."""
        await while_leading(self._raft, self._lead)

    async def _lead(self, _term: int) -> None:
        """Serves each receiver in a task of its own, so that none waits for another."""
        self._leads = True
        try:
            async with trio.open_nursery() as nursery:
                workers, receivers = Workers(nursery), self._fsm.state.alert_receivers
                while True:
                    before, receivers = receivers, self._fsm.state.alert_receivers
                    for name in [name for name in self._problems if receivers.get(name) != before.get(name)]:
                        del self._problems[name]
                    workers.update(
                        {
                            (name, digest_row(receiver)): (f"receiver {name}", partial(self._send_notices, receiver))
                            for name, receiver in receivers.items()
                        }
                    )
                    await self._fsm.wait_for_change(alert_receivers=receivers)
        finally:
            self._leads = False
            self._problems.clear()

    async def _send_notices(self, receiver: AlertReceiver) -> None:
        if receiver.heartbeat is not None:
            await self._beat(receiver, duration_s(receiver.heartbeat.interval))
        pauses = Backoff(first_s=self._pace.retry_s, last_s=self._pace.last_retry_s)
        repeat_at = trio.current_time()
        while True:
            notice = await self._due(receiver, repeat_at)
            try:
                refused = await self._senders.send(receiver, notice)
            except (TargetAway, TargetRefuses) as error:
                self._failed(receiver.name, str(error))
                asked_s = error.retry_after_s if isinstance(error, TargetAway) else 0.0
                await trio.sleep(max(asked_s, pauses.next_s() * self._rng.uniform(0.5, 1.0)))
                continue
            except Exception as error:
                self._problems[receiver.name] = explain(error)
                raise
            if refused:
                log.warning("alerts_not_sent_to_all", receiver=receiver.name, reason=refused)
            self._problems.pop(receiver.name, None)
            end_problem("alerts_not_sent", subject=receiver.name)
            self._sent += 1
            pauses.reset()
            repeat_at = trio.current_time() + self._pace.repeat_s
            if notice.is_news:
                await self._record(receiver, notice)
                await trio.sleep(self._pace.pause_s)

    async def _beat(self, receiver: AlertReceiver, interval_s: float) -> NoReturn:
        """Tell a monitor outside that the cluster lives. A leader without a majority steps down, and falls silent."""
        while True:
            problem = explain_stop(self._fsm.state, "alert-receiver", receiver.name, self._now_s())
            # Each of its starts would send one, and it may not live long enough to send its alert.
            if not problem and (loop := self._describe_crash_loop()):
                problem = f"no heartbeat is sent, because the leader's daemon {loop}"
            try:
                problem = problem or await self._senders.send(receiver, Notice([], [], []))
            except (TargetAway, TargetRefuses) as error:
                problem = str(error)
            if problem:
                self._failed(receiver.name, problem)
            else:
                self._problems.pop(receiver.name, None)
                end_problem("alerts_not_sent", subject=receiver.name)
                self._sent += 1
            # One lost request must not pass for the death of the cluster.
            await trio.sleep(min(interval_s, _BEAT_AGAIN_S) if problem else interval_s)

    async def _due(self, receiver: AlertReceiver, repeat_at: float) -> Notice:
        """What to send, as soon as there is something."""
        fsm = self._fsm
        repeats = receiver.alertmanager is not None
        while True:
            state, now_s = fsm.state, self._now_s()
            notice = notice_for(state, receiver, now_s)
            if notice.is_news:
                await trio.sleep(self._pace.gather_s)
                notice = notice_for(fsm.state, receiver, self._now_s())
                if notice.is_news:
                    return notice
                continue
            wait_s = next_end_of_silence_s(state, now_s) - now_s
            if repeats and notice.lasting:
                if trio.current_time() >= repeat_at:
                    return notice
                wait_s = min(wait_s, repeat_at - trio.current_time())
            else:
                self._problems.pop(receiver.name, None)  # What the receiver did not take, has ended.
            with trio.move_on_after(wait_s):
                await fsm.wait_for_change(alerts=state.alerts, silences=state.silences)

    async def _record(self, receiver: AlertReceiver, notice: Notice) -> None:
        """Only repeats the record, never the message."""
        command = RecordSentAlerts(
            receiver=receiver.name, begun=notice.begun, ended=[alert.id for alert in notice.ended]
        )
        await insist(self._proposer, command)

    def _failed(self, name: str, reason: str) -> None:
        if name not in self._problems:
            log.warning("alerts_not_sent", receiver=name, reason=reason)
        self._problems[name] = reason
        note_problem("alerts_not_sent", reason, subject=name, again_s=self._pace.last_retry_s)
