"""Lets a request that replaces a volume's data wait for other operations, and makes them wait for it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from msgspec.structs import replace

from api.dispatch.call import Call
from api.http.errors import Conflict
from consensus.model.operation import Activity, Step
from consensus.replica.turns import TurnRefused, make_operation, taking_turn


@asynccontextmanager
async def taking_volume(
    call: Call,
    volume: str,
    node_id: str,
    title: str,
    *,
    step: Step = Step.VOLUME_RESTORE,
    activity: Activity = Activity.VOLUME_RESTORE,
    replaces: bool = True,
) -> AsyncIterator[None]:
    """Enter when it is the request's turn. `volume` is a key, and `node_id` gets the data. Raises ApiError.

    Without `replaces`, the data goes to a new volume, so the request only keeps its node from leaving.
    An atomic batch cannot wait, so the state machine refuses its command if there is a conflict.
    """
    await call.confirm()
    if call.is_batched or call.is_rebuilt or volume not in call.state.volumes:
        yield
        return
    row = make_operation(call.state, call.deps.cluster.node_id, step, activity, title, volume, node_id)
    row = row if replaces else replace(row, volume="")
    defer = partial(call.services.background.start, title)
    try:
        async with taking_turn(call.deps.replica, call.deps.proposer, row, defer):
            yield
    except TurnRefused as error:
        raise Conflict(str(error)) from None
