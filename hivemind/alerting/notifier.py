"""Sends the cluster's alerts to their receivers while this node is the Raft leader."""

import random
from collections.abc import Callable
from functools import partial
from typing import NoReturn

import structlog
import trio
from msgspec import Struct

from api.interfaces.exports import ExportStatus
from consensus.commands import RecordSentAlerts
from consensus.encoding.row_digest import digest_row
from consensus.model.alert_receiver import AlertReceiver
from consensus.model.sizes_and_durations import duration_s
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from hivemind.alerting.pending_notifications import AlertNotification, build_notification, find_next_silence_end_s
from hivemind.alerting.senders import NotificationSender
from hivemind.exports.delivery import TargetAway, TargetRefuses
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.backoff import Backoff
from runtime.supervision.error_boundary import explain_unexpected_error
from runtime.supervision.problems import end_problem, record_problem
from runtime.supervision.workers import KeyedTaskSet

log = structlog.get_logger()

_HEARTBEAT_RETRY_S = 10.0


class NotificationTiming(Struct, frozen=True, kw_only=True):
    """The timing of alert notifications.

    Attributes:
        gather_s: how long alerts are batched before they are sent as one message.
        pause_s: the minimum time between two messages to a receiver, which dampens flapping alerts.
        retry_s, last_retry_s: the initial and the maximum backoff after a failure.
        repeat_s: how often firing alerts are resent to Alertmanager, which expires them after 5 minutes.
    """

    gather_s: float = 10.0
    pause_s: float = 30.0
    retry_s: float = 2.0
    last_retry_s: float = 60.0
    repeat_s: float = 60.0


FAST_TIMING = NotificationTiming(gather_s=0.5, pause_s=0.5, retry_s=0.2)
"""Short intervals, for clusters that run on a single machine."""


class AlertNotifier:
    """Sends alert notifications from the leader, and records in the Raft log which alerts were sent.

    `now_s` returns Unix time. `describe_crash_loop` describes this daemon's crash loop, or returns "" if there is none.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        senders: NotificationSender,
        *,
        rng: random.Random,
        now_s: Callable[[], float],
        pace: NotificationTiming | None = None,
        describe_crash_loop: Callable[[], str] = str,
    ) -> None:
        self._describe_crash_loop = describe_crash_loop
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._senders = senders
        self._rng = rng
        self._now_s = now_s
        self._pace = pace or NotificationTiming()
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
        """Send notifications whenever this node is the leader, until cancelled."""
        await run_while_leader(self._raft, self._run_as_leader)

    async def _run_as_leader(self, _term: int) -> None:
        """Run a separate task for each receiver, so that a slow receiver does not delay the others."""
        self._leads = True
        try:
            async with trio.open_nursery() as nursery:
                workers, receivers = KeyedTaskSet(nursery), self._fsm.state.alert_receivers
                while True:
                    before, receivers = receivers, self._fsm.state.alert_receivers
                    for name in [name for name in self._problems if receivers.get(name) != before.get(name)]:
                        del self._problems[name]
                    workers.update(
                        {
                            (name, digest_row(receiver)): (
                                f"receiver {name}",
                                partial(self._notify_receiver_forever, receiver),
                            )
                            for name, receiver in receivers.items()
                        }
                    )
                    await self._fsm.wait_for_change(alert_receivers=receivers)
        finally:
            self._leads = False
            self._problems.clear()

    async def _notify_receiver_forever(self, receiver: AlertReceiver) -> None:
        if receiver.heartbeat is not None:
            await self._send_heartbeats(receiver, duration_s(receiver.heartbeat.interval))
        pauses = Backoff(first_s=self._pace.retry_s, last_s=self._pace.last_retry_s)
        repeat_at = trio.current_time()
        while True:
            notice = await self._wait_for_due_notification(receiver, repeat_at)
            try:
                refused = await self._senders.send(receiver, notice)
            except (TargetAway, TargetRefuses) as error:
                self._record_delivery_failure(receiver.name, str(error))
                asked_s = error.retry_after_s if isinstance(error, TargetAway) else 0.0
                await trio.sleep(max(asked_s, pauses.next_delay_s() * self._rng.uniform(0.5, 1.0)))
                continue
            except Exception as error:
                self._problems[receiver.name] = explain_unexpected_error(error)
                raise
            if refused:
                log.warning("alerts_not_sent_to_all", receiver=receiver.name, reason=refused)
            self._problems.pop(receiver.name, None)
            end_problem("alerts_not_sent", subject=receiver.name)
            self._sent += 1
            pauses.reset()
            repeat_at = trio.current_time() + self._pace.repeat_s
            if notice.has_changes:
                await self._record_sent_alerts(receiver, notice)
                await trio.sleep(self._pace.pause_s)

    async def _send_heartbeats(self, receiver: AlertReceiver, interval_s: float) -> NoReturn:
        """Send periodic heartbeats to an external monitor, as a dead man's switch.

        A leader without a majority steps down, which stops the heartbeats.
        """
        while True:
            problem = explain_stopped_delegate(self._fsm.state, "alert-receiver", receiver.name, self._now_s())
            # A crash-looping daemon would send a heartbeat at every start, but might crash before sending the alert
            # about its crashes.
            if not problem and (loop := self._describe_crash_loop()):
                problem = f"no heartbeat is sent, because the leader's daemon {loop}"
            try:
                problem = problem or await self._senders.send(receiver, AlertNotification([], [], []))
            except (TargetAway, TargetRefuses) as error:
                problem = str(error)
            if problem:
                self._record_delivery_failure(receiver.name, problem)
            else:
                self._problems.pop(receiver.name, None)
                end_problem("alerts_not_sent", subject=receiver.name)
                self._sent += 1
            # Retry soon, so that the monitor does not mistake one lost request for a dead cluster.
            await trio.sleep(min(interval_s, _HEARTBEAT_RETRY_S) if problem else interval_s)

    async def _wait_for_due_notification(self, receiver: AlertReceiver, repeat_at: float) -> AlertNotification:
        """Wait until a notification is due for the receiver, and return it."""
        fsm = self._fsm
        repeats = receiver.alertmanager is not None
        while True:
            state, now_s = fsm.state, self._now_s()
            notice = build_notification(state, receiver, now_s)
            if notice.has_changes:
                await trio.sleep(self._pace.gather_s)
                notice = build_notification(fsm.state, receiver, self._now_s())
                if notice.has_changes:
                    return notice
                continue
            wait_s = find_next_silence_end_s(state, now_s) - now_s
            if repeats and notice.lasting:
                if trio.current_time() >= repeat_at:
                    return notice
                wait_s = min(wait_s, repeat_at - trio.current_time())
            else:
                self._problems.pop(receiver.name, None)  # The alerts that could not be delivered are no longer due.
            with trio.move_on_after(wait_s):
                await fsm.wait_for_change(alerts=state.alerts, silences=state.silences)

    async def _record_sent_alerts(self, receiver: AlertReceiver, notice: AlertNotification) -> None:
        """Record in the Raft log that `notice` was sent. Failures retry only this write, never the message."""
        command = RecordSentAlerts(
            receiver=receiver.name, begun=notice.begun, ended=[alert.id for alert in notice.ended]
        )
        await retry_until_committed(self._proposer, command)

    def _record_delivery_failure(self, name: str, reason: str) -> None:
        if name not in self._problems:
            log.warning("alerts_not_sent", receiver=name, reason=reason)
        self._problems[name] = reason
        record_problem("alerts_not_sent", reason, subject=name, again_s=self._pace.last_retry_s)
