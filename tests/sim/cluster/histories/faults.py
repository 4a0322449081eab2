"""The faults that histories draw. Each lasts until `heal`, and at most one takes a node away, so a quorum remains."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import trio

from tests.sim.cluster.histories.record import Effect, Operation
from tests.sim.cluster.histories.user import User
from tests.support.simulated.faults import Faults


@dataclass(frozen=True)
class FaultKind:
    """`begin` gets the node and the other nodes. `min_nodes` is the smallest cluster in which it can happen."""

    begin: Callable[[Faults, int, list[int]], object]
    effect: Effect = Effect.LOSES_NODE
    min_nodes: int = 1


FAULTS: Mapping[str, FaultKind] = {
    "power-off": FaultKind(lambda faults, node, _: faults.power_off(node)),
    "crash": FaultKind(lambda faults, node, _: faults.kill_daemon(node)),
    "freeze": FaultKind(lambda faults, node, _: faults.freeze(node)),
    "freeze-machine": FaultKind(lambda faults, node, _: faults.freeze(node, containers=True)),
    "isolate": FaultKind(lambda faults, node, _: faults.isolate(node), min_nodes=3),
    "mute": FaultKind(lambda faults, node, others: faults.partition([node], others, one_way=True), min_nodes=3),
    "cut-link": FaultKind(lambda faults, node, others: faults.partition([node], others[:1]), min_nodes=3),
    "slow-fsync": FaultKind(lambda faults, node, _: faults.slow_fsync(node, 0.2), Effect.NONE),
    "wrong-clock": FaultKind(lambda faults, node, _: faults.shift_clock(node, -3600), Effect.NONE, min_nodes=3),
    "block-target": FaultKind(lambda faults, *_: faults.block_backup_target(), Effect.NONE),
    "block-registry": FaultKind(lambda faults, *_: faults.block_registry(), Effect.NONE),
}


async def begin_fault(user: User, faults: Faults, operation: Operation) -> None:
    """Begin the fault, unless the cluster lacks a node already. Note whether recovery is promised during it."""
    kind, record = FAULTS[operation.name], user.record
    node = await user.find_node(operation.step[1] if operation.step[1:] else "1")
    others = [each.number for each in user.cluster.nodes if each.number != node]
    active = {each.name for each in record.operations if each.is_open}
    is_degraded = user.departed or "reboot" in active or record.list_operations(Effect.LOSES_NODE, trio.current_time())
    if len(others) + 1 < kind.min_nodes or operation.name in active or (kind.effect and is_degraded):
        return
    if kind.effect:
        operation.allows_outage = not others or not await _can_recover(user, operation.name, node)
    else:
        # A node may lack the image of a container that it has to start.
        operation.allows_outage = operation.name == "block-registry"
    operation.node, operation.status, operation.began_s = node, "done", trio.current_time()
    record.operations.append(operation)
    record.note(f"{operation} begins on node {node}" + "; it allows an outage" * operation.allows_outage)
    kind.begin(faults, node, others)


def heal_faults(user: User, faults: Faults) -> None:
    faults.heal_all()
    for operation in user.record.operations:
        if operation.name in FAULTS and operation.is_open:
            operation.ended_s = trio.current_time()
            user.record.note(f"{operation} heals")


async def _can_recover(user: User, fault: str, node: int) -> bool:
    """Return whether the cluster says that each volume on the node would fail over automatically."""
    if fault == "cut-link":
        # Both ends stay members, so nothing moves containers that cannot reach each other.
        return False
    name = user.cluster.node(node).name
    volumes = [each for each in await user.list("/volumes") if not each["snapshot"]]
    is_changing = user.record.list_operations(Effect.MOVES | Effect.RESTORES, trio.current_time())
    held = [each for each in volumes if each["node_id"] in (name, None)]
    return not is_changing and all((each["replication"] or {}).get("auto_failover") for each in held)
