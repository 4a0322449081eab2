"""Gives items to another system, again and again until it takes them or refuses them for good."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable

import structlog
import trio
from msgspec import Struct

from api.interfaces.exports import ExportName, ExportStatus
from runtime.backoff import Backoff
from runtime.supervision.problems import end_problem, note_problem

log = structlog.get_logger()

FIRST_PAUSE_S = 0.5
LONGEST_PAUSE_S = 15.0


class TargetAway(Exception):
    """The target did not take the items now, but may later. `retry_after_s`: the pause that it asks for."""

    def __init__(self, reason: str, retry_after_s: float = 0.0) -> None:
        super().__init__(reason)
        self.retry_after_s = retry_after_s


class TargetRefuses(Exception):
    """The target will never take these items."""


class RequestTooLarge(TargetRefuses):
    """The target may take the items in smaller requests."""


class Refused(Struct, frozen=True):
    """The items of a batch that the target will never take, with the reason for the first one."""

    count: int = 0
    reason: str = ""


class Delivery:
    """The progress of an export to its target.

    Attributes:
        sent, dropped: how many items the target has taken, and how many were lost.
        problem: why the last attempt failed; "" if it did not.
        remark: why single items were refused; "" if none were.
    """

    def __init__(self, name: ExportName, rng: random.Random) -> None:
        self._name = name
        self._rng = rng
        self.sent = 0
        self.dropped = 0
        self.problem = ""
        self.remark = ""

    def status(self, endpoint: str, *, stop: str = "") -> ExportStatus:
        """`endpoint`: where the items go; "" if nowhere. `stop`: why the export does not act for its owner."""
        remark = self.remark and f"some were refused: {self.remark}"
        return ExportStatus(
            name=self._name,
            state="off" if not endpoint else "failing" if stop or self.problem else "working",
            message=(stop or self.problem or remark or endpoint) if endpoint else "",
            sent=self.sent,
            dropped=self.dropped,
        )

    async def insist(self, send: Callable[[], Awaitable[Refused]], count: int, *, divisible: bool = False) -> None:
        """Call `send`, which sends `count` items, until the target has taken or refused them.

        `send` raises TargetAway if it must be repeated, and TargetRefuses if all items are refused. If the
        items are `divisible`, RequestTooLarge reaches the caller, and nothing is counted.
        """
        pauses = Backoff(first_s=FIRST_PAUSE_S, last_s=LONGEST_PAUSE_S)
        while True:
            try:
                refused = await send()
            except TargetAway as error:
                self._failed(str(error))
                # The nodes of a cluster must not come back at the same moment.
                await trio.sleep(max(error.retry_after_s, pauses.next_s() * self._rng.uniform(0.5, 1.0)))
                continue
            except TargetRefuses as error:
                if divisible and isinstance(error, RequestTooLarge):
                    raise
                refused = Refused(count, str(error))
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
        """Count lost items."""
        self.dropped += count
        self._failed(reason)

    def _failed(self, reason: str) -> None:
        if not self.problem:
            log.warning("export_failed", export=self._name, reason=reason)
        self.problem = reason
        note_problem("export_failed", reason, subject=self._name, again_s=LONGEST_PAUSE_S)
