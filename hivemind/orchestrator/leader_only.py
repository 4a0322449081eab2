"""Runs a task only while this node is the Raft leader.

A new leader first waits until its replica has applied everything that was committed before its term, so that it does
not act on stale state. `read_barrier` gives the index to wait for: it returns once an entry of the new term is
committed, and all older entries precede that one. When the node loses leadership, the task is cancelled immediately.
"""

from collections.abc import Awaitable, Callable

import structlog
import trio

from consensus.raft.errors import RaftError
from hivemind.orchestrator.raft_view import RaftView

log = structlog.get_logger()

BARRIER_TIMEOUT_S = 5.0


async def run_while_leader(
    raft: RaftView, work: Callable[[int], Awaitable[None]], *, retry_pause_s: float = 0.5
) -> None:
    """Call `work` with the number of each term in which this node leads. Runs until cancelled."""

    async def lead(term: int) -> None:
        await _wait_for_earlier_terms(raft, retry_pause_s)
        await work(term)

    while True:
        term = await raft.wait_until_leader()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lead, term)
            await raft.deposed(term)
            nursery.cancel_scope.cancel()


async def _wait_for_earlier_terms(raft: RaftView, retry_pause_s: float) -> None:
    while True:
        try:
            await raft.wait_applied(await raft.read_barrier(timeout_s=BARRIER_TIMEOUT_S))
        except RaftError as error:
            log.debug("leader_waits", reason=str(error))
            await trio.sleep(retry_pause_s)
        else:
            return
