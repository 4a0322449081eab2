"""Reports to the cluster whether this node can have a storage pool, and any damage in the pool."""

from collections.abc import Callable

import trio

from consensus.commands import ReportPool
from consensus.log.feature_levels import COMMANDS_SINCE, VERIFIED_POOLS, WRITERS_STAY_UP
from consensus.model.node import Node
from consensus.model.volume_group import PoolDamage, StoragePoolReport
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.node.node_record_reporter import NodeRecordReporter
from runtime.volumes.pool.pool import StoragePool

RECHECK_S = 15.0
"""How often a node without a pool checks whether an admin has fixed the cause."""


def make_pool_reporter(
    node_id: str,
    boot_id: str,
    fsm: StateMachine,
    proposer: Proposer,
    pool: StoragePool,
    describe_damage: Callable[[], PoolDamage | None],
) -> NodeRecordReporter:
    """Create the pool's reporter, which proposes a report only when the cluster's record is out of date.

    While `describe_damage` returns None, the damage is not yet known, and the cluster's record of it is kept.
    """
    changed, has_problem = pool.changed, False

    def is_known_to_all() -> bool:
        return fsm.state.feature_level >= COMMANDS_SINCE[ReportPool]

    def find_due(_: Node) -> ReportPool | None:
        nonlocal changed, has_problem
        if not is_known_to_all():
            return None
        changed, found = pool.changed, pool.examine()
        has_problem = bool(found.problem)
        has_failed = pool.has_failed and fsm.state.feature_level >= WRITERS_STAY_UP
        recorded, damage = fsm.state.storage_pools.get(node_id), describe_damage()
        if damage is None:
            damage = None if recorded is None else recorded.damage
        elif damage == PoolDamage():
            damage = None
        elif fsm.state.feature_level < VERIFIED_POOLS:
            damage, has_problem = None, True
        report = StoragePoolReport(
            node_id=node_id, kind=found.kind, problem=found.problem, has_failed=has_failed, damage=damage
        )
        return None if recorded == report else ReportPool(report)

    async def wait_for_change() -> None:
        if not is_known_to_all():
            await fsm.watch.wait_past_index(fsm.watch.index)
            return
        with trio.move_on_after(RECHECK_S if has_problem else float("inf")):
            await changed.wait()

    return NodeRecordReporter(node_id, boot_id, fsm, proposer, due=find_due, changed=wait_for_change)
