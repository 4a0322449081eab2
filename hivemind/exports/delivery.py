"""Deliver exported logs or spans to a target, retrying until it accepts or permanently rejects them."""

import random
from collections.abc import Awaitable, Callable

import structlog
import trio
from msgspec import Struct

from api.interfaces.exports import ExportName, ExportStatus
from runtime.backoff import Backoff
from runtime.supervision.problems import end_problem, record_problem

log = structlog.get_logger()

FIRST_PAUSE_S = 0.5
MAX_PAUSE_S = 15.0


class TargetAway(Exception):
    """The target is temporarily unable to accept the items. `retry_after_s` is the delay that it requested."""

    def __init__(self, reason: str, retry_after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.retry_after_s = retry_after_s


class TargetRefuses(Exception):
    """The target has permanently rejected the items."""


class RequestTooLarge(TargetRefuses):
    """The request was too large. The target may accept the same items in smaller requests."""


class RejectedItems(Struct, frozen=True):
    """The number of items in a batch that the target permanently rejected, and the reason for the first."""

    count: int = 0
    reason: str = ""


class RetryingDelivery:
    """Retries the requests of one export, and tracks its counters and errors.

    Attributes:
        sent, dropped: the number of items that the target accepted, and the number that were lost.
        problem: why the last attempt failed, or "" if it succeeded.
        remark: why individual items were rejected, or "" if none were.
    """

    def __init__(self, name: ExportName, rng: random.Random) -> None:
        self._name = name
        self._rng = rng
        self.sent = 0
        self.dropped = 0
        self.problem = ""
        self.remark = ""

    def status(self, endpoint: str, *, stop: str = "") -> ExportStatus:
        """Return the export's status.

        `endpoint` is the target's URL, or "" if the export is off. `stop` is the reason why the export is suspended, or
        "" if it is not. An export is suspended if there is a problem with its owner's account.
        """
        remark = self.remark and f"some were refused: {self.remark}"
        return ExportStatus(
            name=self._name,
            state="off" if not endpoint else "failing" if stop or self.problem else "working",
            message=(stop or self.problem or remark or endpoint) if endpoint else "",
            sent=self.sent,
            dropped=self.dropped,
        )

    async def send_with_retries(
        self, send: Callable[[], Awaitable[RejectedItems]], count: int, *, divisible: bool = False
    ) -> None:
        """Call `send`, which sends `count` items, until the target has accepted or permanently rejected them.

        `send` raises TargetAway to request a retry, and TargetRefuses if all items are rejected. If `divisible` is set,
        RequestTooLarge propagates so that the caller can split the batch, and nothing is counted.
        """
        pauses = Backoff(first_s=FIRST_PAUSE_S, last_s=MAX_PAUSE_S)
        while True:
            try:
                refused = await send()
            except TargetAway as error:
                self._record_failure(str(error))
                # Add jitter, so that the cluster's nodes do not all retry at the same moment.
                await trio.sleep(max(error.retry_after_s, pauses.next_delay_s() * self._rng.uniform(0.5, 1.0)))
                continue
            except TargetRefuses as error:
                if divisible and isinstance(error, RequestTooLarge):
                    raise
                refused = RejectedItems(count, str(error))
            lost = min(refused.count, count)
            self.sent += count - lost
            self.remark = refused.reason or self.remark
            if lost == count:
                self.drop(lost, refused.reason)
                return
            if self.problem:
                log.info("export_goes_on", export=self._name)
            self.problem = ""
            end_problem("export_failed", subject=self._name)
            self.dropped += lost
            return

    def drop(self, count: int, reason: str) -> None:
        """Count items as lost, and report the reason as the export's current problem."""
        self.dropped += count
        self._record_failure(reason)

    def _record_failure(self, reason: str) -> None:
        if not self.problem:
            log.warning("export_failed", export=self._name, reason=reason)
        self.problem = reason
        record_problem("export_failed", reason, subject=self._name, again_s=MAX_PAUSE_S)
