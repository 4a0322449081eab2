"""Detects that this node's daemon is in a crash loop, and raises an alert.

The daemon creates a marker file in the data directory at startup, and deletes it on a clean shutdown. If the file
exists at startup, the previous daemon was killed, failed, or lost power. The file stores the times of such startups.
"""

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import msgspec
import structlog
import trio

from consensus import atomic_files, clock
from consensus.log.feature_levels import ALERT_KINDS_SINCE
from consensus.model.alert import AlertKind, Severity
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine

log = structlog.get_logger()

FILE = "crashes.json"
CRASH_RETENTION_S = 6 * 3600.0
"""How long crashes are remembered.

Work that a crash has interrupted is retried with a backoff. This time exceeds the maximum backoff, which would
otherwise reset.
"""
LOOP_CRASHES, LOOP_S = 3, 3600.0
"""A crash loop is this many crashes within this many seconds."""
STABLE_S = 300.0
"""The uptime after which a crash loop counts as over."""
_MAX_CRASHES = 100
_RETRY_S = 2.0
_KIND = AlertKind.DAEMON_RESTARTING


def record_start_and_list_crashes(data_dir: Path, now_s: float) -> list[float]:
    """Record a daemon start, and return the ages of recent crashes in seconds.

    The list is empty if the previous daemon shut down cleanly. Does blocking I/O.
    """
    path, times_s = data_dir / FILE, list[float]()
    try:
        earlier_s = msgspec.json.decode(path.read_bytes() or b"[]", type=list[float])
        times_s = [*(at_s for at_s in earlier_s if abs(now_s - at_s) < CRASH_RETENTION_S), now_s][-_MAX_CRASHES:]
    except FileNotFoundError:
        pass
    except (OSError, msgspec.DecodeError) as error:
        log.warning("crashes_not_read", reason=str(error))
        times_s = [now_s]
    try:
        atomic_files.write(path, msgspec.json.encode(times_s))
    except OSError as error:
        # A daemon must start on a full disk, too.
        log.warning("crashes_not_recorded", reason=str(error))
    return [abs(now_s - at_s) for at_s in times_s]


def record_clean_stop(data_dir: Path) -> None:
    try:
        (data_dir / FILE).unlink(missing_ok=True)
    except OSError as error:
        log.warning("crashes_not_recorded", reason=str(error))


class RecentCrashes:
    """The crashes that preceded this daemon's start, built from the result of `record_start_and_list_crashes`."""

    def __init__(self, ages_s: Sequence[float]) -> None:
        self.count = len(ages_s)
        self._in_loop = sum(age_s < LOOP_S for age_s in ages_s)
        self.stable_at_s = trio.current_time() + STABLE_S

    def describe_crash_loop(self) -> str:
        """Return a description of the current crash loop, or "" if there is none."""
        if self._in_loop < LOOP_CRASHES or trio.current_time() >= self.stable_at_s:
            return ""
        return f"has crashed {self._in_loop} times within an hour"


async def alert_while_crash_looping(
    node_id: str,
    crashes: RecentCrashes,
    fsm: StateMachine,
    proposer: Proposer,
    caught_up: Callable[[], Awaitable[None]],
) -> None:
    """Keep an alert raised while the daemon is in a crash loop. Return once the alert has been resolved."""
    await caught_up()
    while True:
        state, problem = fsm.state, None
        if (
            (loop := crashes.describe_crash_loop())
            and node_id in state.nodes
            and state.feature_level >= ALERT_KINDS_SINCE[_KIND]
        ):
            message = (
                f"the daemon of node {node_id} {loop}; on that machine, `journalctl -u hivemind` shows its errors, and"
                " `journalctl -k` whether it was killed for lack of memory"
            )
            problem = ObservedProblem(Severity.CRITICAL, f"node/{node_id}", message)
        if commands := list(reconcile_alert(state, _KIND, node_id, problem, clock.now_s())):
            await try_propose_all(proposer, commands)
        elif not loop:
            return
        await trio.sleep(_RETRY_S)
