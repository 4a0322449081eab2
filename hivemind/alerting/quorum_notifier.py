"""Sends the alert about a lost Raft quorum, and its resolution, from a surviving node.

Without a leader, nothing can record that the alert was sent. So a daemon that restarts during the outage sends it
again.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

import structlog
import trio

from consensus.encoding.row_digest import digest_row
from consensus.model.alert import Alert
from consensus.model.alert_receiver import AlertReceiver
from consensus.replica.state_machine import StateMachine
from hivemind.alerting.notifier import NotificationTiming
from hivemind.alerting.pending_notifications import AlertNotification, should_send_alert_to_receiver
from hivemind.alerting.senders import NotificationSender
from hivemind.exports.delivery import TargetAway, TargetRefuses
from runtime.backoff import Backoff
from runtime.supervision.workers import KeyedTaskSet

log = structlog.get_logger()


class QuorumAlertSource(Protocol):
    """The source of the lost-quorum alert. See `hivemind.cluster.quorum_watch.QuorumWatch`."""

    def get_alert(self) -> Alert | None: ...

    def should_notify(self) -> bool: ...

    async def wait_for_next_poll(self) -> None: ...


class QuorumLossNotifier:
    """Notifies alert receivers when the quorum is lost and when it is restored. `now_s` returns Unix time."""

    def __init__(
        self,
        fsm: StateMachine,
        quorum: QuorumAlertSource,
        senders: NotificationSender,
        *,
        now_s: Callable[[], float],
        pace: NotificationTiming,
    ) -> None:
        self._fsm = fsm
        self._quorum = quorum
        self._senders = senders
        self._now_s = now_s
        self._pace = pace

    async def run(self) -> None:
        """Run a separate task for each receiver, until cancelled."""
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                receivers = self._fsm.state.alert_receivers
                workers.update(
                    {
                        (name, digest_row(receiver)): (f"receiver {name}", partial(self._notify_receiver, receiver))
                        for name, receiver in receivers.items()
                        if receiver.heartbeat is None
                    }
                )
                await self._fsm.wait_for_change(alert_receivers=receivers)

    async def _notify_receiver(self, receiver: AlertReceiver) -> None:
        pauses = Backoff(first_s=self._pace.retry_s, last_s=self._pace.last_retry_s)
        sent: Alert | None = None
        sent_s = 0.0
        while True:
            if (notice := self._find_due_notification(receiver, sent, sent_s)) is None:
                await self._quorum.wait_for_next_poll()
                continue
            try:
                refused = await self._senders.send(receiver, notice)
            except (TargetAway, TargetRefuses) as error:
                log.warning("alerts_not_sent", receiver=receiver.name, reason=str(error))
                await trio.sleep(
                    max(error.retry_after_s if isinstance(error, TargetAway) else 0.0, pauses.next_delay_s())
                )
                continue
            if refused:
                log.warning("alerts_not_sent_to_all", receiver=receiver.name, reason=refused)
            pauses.reset()
            sent, sent_s = next(iter(notice.begun or notice.lasting), None), trio.current_time()

    def _find_due_notification(
        self, receiver: AlertReceiver, sent: Alert | None, sent_s: float
    ) -> AlertNotification | None:
        if (alert := self._quorum.get_alert()) is None:
            return None if sent is None else AlertNotification([], [sent], [])
        if not should_send_alert_to_receiver(self._fsm.state, receiver, alert, self._now_s()):
            return None
        if sent is None:
            return AlertNotification([alert], [], []) if self._quorum.should_notify() else None
        repeats = receiver.alertmanager is not None and trio.current_time() >= sent_s + self._pace.repeat_s
        return AlertNotification([], [], [sent]) if repeats else None
