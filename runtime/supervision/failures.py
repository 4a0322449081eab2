"""Tracks which of the daemon's components, and which of their work units, currently have unexpected errors."""

import math
from collections import Counter
from contextlib import suppress

import structlog
import trio
from msgspec import Struct

from runtime.supervision.error_boundary import describe_error_location

log = structlog.get_logger()

QUIET_S = 60.0
"""How long an error must stay absent before its unit counts as recovered."""
_LOG_AGAIN_S = 60.0
"""An error that keeps recurring is logged at most this often."""


class Failure(Struct, frozen=True):
    """The last error of a unit of work.

    `unit` is "" for a whole component. `cause` gives the error's type and location, but not its message.
    """

    unit: str
    cause: str


class _FailureRecord(Struct):
    cause: str
    logged_at_s: float
    until_s: float


class FailureTracker:
    """Logs and tracks the unexpected errors of all components.

    Attributes:
        counts: the number of errors of each component since the daemon started.
    """

    def __init__(self) -> None:
        self._entries: dict[tuple[str, str], _FailureRecord] = {}
        self._changed = trio.Event()
        self._token = trio.lowlevel.current_trio_token()
        self.counts: Counter[str] = Counter()

    def make_component_sink(self, part: str) -> ComponentFailureSink:
        """Return the sink through which a component reports its errors."""
        self.counts[part] += 0
        return ComponentFailureSink(self, part, self._token)

    def list_current(self) -> dict[str, list[Failure]]:
        """Return the current failures by component, sorted by component and unit name."""
        self._drop_expired()
        current: dict[str, list[Failure]] = {}
        for part, unit in sorted(self._entries):
            current.setdefault(part, []).append(Failure(unit, self._entries[part, unit].cause))
        return current

    async def wait_changed(self) -> None:
        """Wait until the result of `list_current` may have changed since its last call."""
        with trio.move_on_at(min((entry.until_s for entry in self._entries.values()), default=math.inf)):
            await self._changed.wait()
        self._changed = trio.Event()

    def add(self, part: str, unit: str, error: BaseException, lasting: bool) -> None:
        """Record an error, and log it with its traceback unless the same error was logged recently."""
        now_s, cause = trio.current_time(), describe_error_location(error)
        self.counts[part] += 1
        entry = self._entries.get((part, unit))
        if entry is None or entry.cause != cause or now_s >= entry.logged_at_s + _LOG_AGAIN_S:
            log.error("part_failed", part=part, **({"unit": unit} if unit else {}), exc_info=error)
            entry = self._entries[part, unit] = _FailureRecord(cause, logged_at_s=now_s, until_s=now_s)
            self._changed.set()
        entry.until_s = math.inf if lasting else now_s + QUIET_S

    def clear(self, part: str, unit: str) -> None:
        """Forget the error of a unit."""
        if self._entries.pop((part, unit), None) is not None:
            self._changed.set()

    def let_persistent_errors_expire(self, part: str) -> None:
        """Let a component's persistent errors expire.

        After a restart, the component does not know which errors it should clear.
        """
        for (name, _), entry in self._entries.items():
            if name == part:
                entry.until_s = min(entry.until_s, trio.current_time() + QUIET_S)
        self._changed.set()

    def _drop_expired(self) -> None:
        now_s = trio.current_time()
        for part, unit in [key for key, entry in self._entries.items() if entry.until_s <= now_s]:
            log.info("part_recovered", part=part, **({"unit": unit} if unit else {}))
            self.clear(part, unit)


class ComponentFailureSink:
    """The `FailureSink` of one component. It is thread-safe, because it does the recording in the event loop."""

    def __init__(self, failures: FailureTracker, part: str, token: trio.lowlevel.TrioToken) -> None:
        self._failures = failures
        self._part = part
        self._token = token

    def add(self, unit: str, error: BaseException, *, lasting: bool) -> None:
        # An abandoned thread may outlive the event loop.
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._failures.add, self._part, unit, error, lasting)

    def clear(self, unit: str) -> None:
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._failures.clear, self._part, unit)
