"""The peer service with which a node confirms that it has applied a log entry."""

import trio

from consensus.replica.state_machine import StateMachine
from runtime.peers.rpc import Service

CONFIRM_APPLIED = Service("state.confirm_applied", int, bool, timeout_s=2.0)
"""Returns whether the node has applied the log up to the given index. The timeout is short, because a client waits."""


async def confirm_applied(replica: StateMachine, index: int) -> bool:
    """Serve `CONFIRM_APPLIED`."""
    with trio.move_on_after(CONFIRM_APPLIED.timeout_s):
        await replica.watch.wait_for(index)
    return replica.index >= index
