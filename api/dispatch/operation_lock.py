"""Mutual exclusion between a request that replaces a volume's data and other operations on that volume."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from msgspec.structs import replace

from api.dispatch.call import Call
from api.http.errors import Conflict
from consensus.model.operation import OperationStage, OperationStep
from consensus.replica.operation_lock import TurnRefused, hold_operation_lock, make_operation_row


@asynccontextmanager
async def lock_volume(
    call: Call,
    volume: str,
    node_id: str,
    title: str,
    *,
    step: OperationStep = OperationStep.VOLUME_RESTORE,
    activity: OperationStage = OperationStage.VOLUME_RESTORE,
    replaces: bool = True,
    holds_tasks: bool = False,
) -> AsyncIterator[None]:
    """Wait for conflicting operations, and hold the volume's operation lock during the block. Raises `ApiError`.

    `volume` is the volume's key, and `node_id` is the node that receives the data. If `replaces` is false, the data
    goes to a new volume, so the lock only keeps that node from leaving the cluster. An atomic batch cannot wait, so the
    state machine rejects its command if there is a conflict. For `holds_tasks`, see `Operation`.
    """
    await call.confirm_state_current()
    if call.is_in_atomic_batch_or_dry_run or call.is_rebuilding_response or volume not in call.state.volumes:
        yield
        return
    row = make_operation_row(call.state, call.deps.cluster.node_id, step, activity, title, volume, node_id)
    row = replace(row, volume=volume if replaces else "", holds_tasks=holds_tasks)
    defer = partial(call.services.background.start, title)
    try:
        async with hold_operation_lock(call.deps.replica, call.deps.proposer, row, defer):
            yield
    except TurnRefused as error:
        raise Conflict(str(error)) from None
