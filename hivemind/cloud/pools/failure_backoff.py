"""Compute a node pool's backoff after failed machines. Does no I/O.

A machine fails if the provider rejects it, if it never joins, or if its node stays lost. A failure counts until a later
machine of the pool works, the pool is changed, or a day has passed (`MachineTimings.remember_s`).
"""

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.model.cloud_machine import CloudMachine, MachinePhase
from consensus.model.node import NodeStatus
from consensus.store.state import State

FIRST_PAUSE_S = 60.0
MAX_PAUSE_S = 3600.0
MAX_ATTEMPTS = 5
"""The maximum number of attempts in which the provider creates a machine that then fails.

Rejected requests are free and do not count.
"""
JOIN_CONFIRMATION_S = 60.0
"""How long a new node must be ready to prove that the pool's machines can join."""
LOST_NODE_TIMEOUT_S = 600.0
"""How long a node may be lost before its machine is replaced.

It is also how long a new node must be ready to prove that the pool's machines stay up.
"""


class PoolBackoff(Struct, frozen=True, kw_only=True):
    """A pool's backoff state, derived from its recent attempts to create machines.

    Attributes:
        next_at_s: the Unix time at which the next machine may be created. Infinity means not until some failures
            expire.
        message: a description of the last failure, or "" if there is none.
        then: a description of when the pool will retry.
        one_at_a_time: whether the next machine must join before more are created.
        overcome: the names of failed machines that no longer count, because a later machine worked.
    """

    next_at_s: float = 0.0
    message: str = ""
    then: str = ""
    one_at_a_time: bool = False
    overcome: tuple[str, ...] = ()


def compute_pool_backoff(state: State, machines: list[CloudMachine], now_s: float) -> PoolBackoff:
    """Compute the backoff state from `machines`, which must be all machines of the pool."""
    failed = [each for each in machines if each.failed or each.phase is MachinePhase.FAILED]
    overcome = [
        each for each in failed if any(_machine_clears_earlier_failure(state, other, each, now_s) for other in machines)
    ]
    counted = [each for each in failed if each not in overcome]
    forgettable = tuple(sorted(each.name for each in overcome if each.phase is MachinePhase.FAILED))
    if not counted:
        return PoolBackoff(overcome=forgettable)
    last = max(counted, key=lambda each: (each.phase_since_s, each.name))
    # Machines that were requested together count as one attempt.
    tries = len({each.created_at_s for each in counted})
    in_vain = len({each.created_at_s for each in counted if each.instance_id})
    if in_vain >= MAX_ATTEMPTS:
        next_at_s, then = (
            float("inf"),
            f"after {in_vain} attempts, the next one is tomorrow, or when the pool is updated",
        )
    else:
        next_at_s = last.phase_since_s + min(MAX_PAUSE_S, FIRST_PAUSE_S * 2 ** (tries - 1))
        then = f"the next attempt is at {format_utc(next_at_s)}"
    return PoolBackoff(
        next_at_s=next_at_s,
        message=f"machine {last.name} failed: {last.message.rstrip('.')}",
        then=then,
        one_at_a_time=not all(each.node_id for each in counted),
        overcome=forgettable,
    )


def _machine_clears_earlier_failure(state: State, machine: CloudMachine, failed: CloudMachine, now_s: float) -> bool:
    """Return whether `machine` is newer than `failed` and has been ready long enough to clear that failure."""
    node = state.nodes.get(machine.node_id)
    if not machine.counts or machine.created_at_s <= failed.created_at_s or node is None:
        return False
    ready_s = now_s - node.status_since_s if node.status is NodeStatus.READY else 0.0
    return ready_s >= (LOST_NODE_TIMEOUT_S if failed.node_id else JOIN_CONFIRMATION_S)
