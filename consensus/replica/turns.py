"""Records an operation that this daemon runs, and waits for its turn (`consensus.model.operation.Operation`)."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import trio

from consensus.commands import BeginOperation, EndOperation
from consensus.log.features import OPERATIONS
from consensus.model.operation import Activity, Operation, Step
from consensus.outcomes import Refusal
from consensus.replica.attempts import insist
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State

_END_TIMEOUT_S = 3.0


class TurnRefused(Exception):
    """The table of conflicts refuses the operation. The message names the other one."""


def make_operation(
    state: State, driver: str, step: Step, activity: Activity, title: str, volume: str = "", node_id: str = ""
) -> Operation:
    """Return the row of an operation that the daemon of node `driver` runs. `volume` is a key."""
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
async def taking_turn(
    fsm: StateMachine, proposer: Proposer, row: Operation, defer: Callable[[Callable[[], Awaitable[None]]], None]
) -> AsyncIterator[None]:
    """Enter when no other operation conflicts with `row`, and keep others waiting until the exit.

    `defer` runs work in the background: without a quorum, deleting the row may take longer than the caller can wait.

    Raises:
        TurnRefused, ConsensusError.
    """
    if fsm.state.feature_level < OPERATIONS:
        yield
        return

    async def end() -> None:
        await insist(proposer, EndOperation(row.id))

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
