"""Keeps an alert raised while the disk that holds this node's Raft log is slow.

Probing starts only after a slow flush of the log, so an idle node writes nothing. The alert is raised only if every
probe in a series is slow, because a disk that is merely busy has fast moments.
"""

import os
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path

import structlog
import trio

from consensus import clock
from consensus.log.feature_levels import PARTIAL_PARTITIONS
from consensus.model.alert import AlertKind, Severity
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.replica.background_proposals import try_propose_all
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine

log = structlog.get_logger()

SLOW_S = 0.25
"""The fsync duration that counts as slow: ten times that of a spinning disk.

At this speed, the fsyncs of an election take longer than the election timeout.
"""
PROBE_SERIES_S = 30.0
"""How long all probes must be slow to raise the alert, or fast to resolve it."""
_POLL_S = 2.0
_KIND = AlertKind.DISK_SLOW


async def measure_fsync_s(folder: Path, threads: trio.CapacityLimiter) -> float:
    """Return how many seconds a small write and fsync take in `folder`, capped at `PROBE_SERIES_S`.

    `threads` limits how many probe threads a hung disk can block.
    """

    def write() -> None:
        with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
            file.write(b"probe")
            os.fdatasync(file.fileno())

    began_s = trio.current_time()
    with trio.move_on_after(PROBE_SERIES_S):
        try:
            await trio.to_thread.run_sync(write, abandon_on_cancel=True, limiter=threads)
        except OSError as error:
            # A full or failing disk has alerts of its own.
            log.info("disk_not_probed", reason=str(error))
    return trio.current_time() - began_s


class SlowDiskWatch:
    """Probes the disk after slow log flushes, and raises and resolves the slow-disk alert.

    `get_flush_s` returns the duration of the log's last flush, and `probe` times a new fsync.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        get_flush_s: Callable[[], float],
        probe: Callable[[], Awaitable[float]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._get_flush_s = get_flush_s
        self._probe = probe

    async def run(self) -> None:
        """Run until cancelled."""
        judged_s = 0.0
        while True:
            await trio.sleep(_POLL_S)
            state, flush_s = self._fsm.state, self._get_flush_s()
            if state.feature_level < PARTIAL_PARTITIONS or self._node_id not in state.nodes:
                continue
            if _KIND.get_lifecycle_id(self._node_id) in state.alerts:
                if await self._run_fsync_probe_series(slow=False) is not None:
                    await self._update_alert(None)
            elif flush_s < SLOW_S:
                judged_s = 0.0
            elif flush_s != judged_s:
                if (fastest_s := await self._run_fsync_probe_series(slow=True)) is None:
                    judged_s = flush_s
                else:
                    await self._update_alert(make_slow_disk_alert(self._node_id, fastest_s))

    async def _run_fsync_probe_series(self, *, slow: bool) -> float | None:
        """Probe for `PROBE_SERIES_S`, and return the shortest probe duration.

        All probes must be slow if `slow` is set, and fast otherwise. Return None as soon as one is not.
        """
        end_s, times_s = trio.current_time() + PROBE_SERIES_S, []
        while trio.current_time() < end_s:
            times_s.append(await self._probe())
            if (times_s[-1] >= SLOW_S) != slow:
                return None
            await trio.sleep(_POLL_S)
        return min(times_s)

    async def _update_alert(self, problem: ObservedProblem | None) -> None:
        await try_propose_all(
            self._proposer, reconcile_alert(self._fsm.state, _KIND, self._node_id, problem, clock.now_s())
        )


def make_slow_disk_alert(node_id: str, sync_s: float) -> ObservedProblem:
    message = (
        f"the disk with the data directory of node {node_id} takes at least {sync_s:.1f} s for each fsync, which delays"
        " changes, elections and failovers. Reduce the load on that disk, check it for errors and throttling, or"
        " move the node to faster storage"
    )
    return ObservedProblem(Severity.WARNING, f"node/{node_id}", message)
