"""A cluster-wide lock that keeps conflicting operations, such as two on the same volume, from running at once.

The operation is registered as a row in the replicated state (`consensus.model.operation.Operation`), and waits until no
conflicting operation is ahead of it.
"""

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio

from consensus.commands import BeginOperation, EndOperation
from consensus.log.feature_levels import OPERATIONS
from consensus.model.operation import Operation, OperationStage, OperationStep
from consensus.outcomes import Refusal
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State

_END_TIMEOUT_S = 3.0


class TurnRefused(Exception):
    """The operation was rejected because it conflicts with another operation, which the message names."""


def make_operation_row(
    state: State,
    driver: str,
    step: OperationStep,
    activity: OperationStage,
    title: str,
    volume: str = "",
    node_id: str = "",
) -> Operation:
    """Build the row for an operation run by the daemon on node `driver`. `volume` is a volume's table key."""
    return Operation(
        id=secrets.token_hex(8),
        step=step,
        activity=activity,
        title=title,
        stack=state.volumes[volume].namespace if volume else "",
        volume=volume,
        node_id=node_id,
        driver=driver,
        boot_id=state.nodes[driver].boot_id if driver in state.nodes else "",
    )


@asynccontextmanager
async def hold_operation_lock(
    fsm: StateMachine, proposer: Proposer, row: Operation, defer: Callable[[Callable[[], Awaitable[None]]], None]
) -> AsyncIterator[None]:
    """Wait until no operation conflicts with `row`, and hold its lock for the duration of the context.

    No lock is taken while the cluster's feature level (the version that all nodes support) is below `OPERATIONS`.
    `defer` runs work in the background. It is used to release the lock if that takes too long, as it can without a
    quorum.

    Raises:
        TurnRefused: a conflicting operation prevents this operation.
        ConsensusError: the operation could not be registered.
    """
    if fsm.state.feature_level < OPERATIONS:
        yield
        return

    async def end() -> None:
        await retry_until_committed(proposer, EndOperation(row.id))

    try:
        if isinstance(outcome := (await proposer.propose(BeginOperation(row))).outcome, Refusal):
            raise TurnRefused(outcome.message)
        while (known := fsm.state.operations.get(row.id)) is not None and known.is_waiting:
            await fsm.wait_for_change(operations=fsm.state.operations)
        yield
    finally:
        with trio.move_on_after(_END_TIMEOUT_S, shield=True) as scope:
            await end()
        if scope.cancelled_caught:
            defer(end)
