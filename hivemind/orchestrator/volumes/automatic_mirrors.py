"""Automatically adds a first mirror to single-copy volumes once the cluster is large enough.

This applies only to volumes in the storage pool whose number of copies was chosen by Hivemind, not by a user.
"""

import math
from collections.abc import Sequence

import trio

from consensus.commands import AddReplica, DelayReplica
from consensus.model.app_spec import AppSpec
from consensus.model.namespace import strip_namespace
from consensus.model.node import Node
from consensus.model.volume_group import MIN_NODES_TO_FENCE
from consensus.queries.volumes.volume_groups import (
    count_pool_capable_nodes,
    find_zone,
    has_pools_for_failover,
    may_add_mirror,
)
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from hivemind.orchestrator.volumes.group_planning import CoMountedVolumesCache
from hivemind.orchestrator.volumes.host_eligibility import VolumeHostEvaluator
from runtime.peers.rpc import NodeRpc
from runtime.supervision.error_boundary import catch_and_report
from runtime.volumes.gateway import POOL_CAPACITY, USAGE
from runtime.volumes.results import VolumeError

RETRY_S, _RETRY_FACTOR = 60.0, 50
"""The minimum retry delay, and the ratio of the delay to the failed attempt's duration.

The delay scales because each attempt walks all files of the volume.
"""
SPARE_FACTOR, SPARE_BYTES = 1.25, 512 << 20
"""Free-space margin for an automatic replica: it must leave space for its snapshots and the node's own volumes."""
_FILE_OVERHEAD_BYTES = 4096
_PAUSE_S = 1.0


class AutomaticMirrorController:
    """Controller that adds a first mirror to eligible volumes. Runs on every node, but acts only on the leader."""

    def __init__(self, fsm: StateMachine, proposer: Proposer, raft: RaftView, nodes: NodeRpc) -> None:
        self._fsm = fsm
        self._proposer = proposer
        self._raft = raft
        self._nodes = nodes
        self._retry_at_s: dict[tuple[str, frozenset[str]], float] = {}
        """Earliest time of the next attempt, keyed by the volume and the set of nodes that were tried."""

    async def run(self) -> None:
        await run_while_leader(self._raft, lambda _term: self._run_as_leader())

    async def _run_as_leader(self) -> None:
        while True:
            is_needed = bool(_list_volumes_awaiting_mirror(self._fsm.state))
            further = ("nodes", "live_copies", "volume_groups") if is_needed else ()
            tables = self._fsm.state.select_fields("volume_policies", "storage_pools", *further)
            await self.add_first_mirrors()
            with trio.move_on_after(RETRY_S if is_needed else math.inf):
                await self._fsm.wait_for_change(**tables)
            await trio.sleep(_PAUSE_S)

    async def add_first_mirrors(self) -> None:
        """Add a mirror to each eligible volume, or record why that is not possible."""
        self._retry_at_s = {key: at_s for key, at_s in self._retry_at_s.items() if at_s > trio.current_time()}
        for name in _list_volumes_awaiting_mirror(self._fsm.state):
            await trio.lowlevel.checkpoint()
            with catch_and_report(f"volume {name}"):
                problem = await self._try_add_mirror(self._fsm.state, name)
                policy = self._fsm.state.volume_policies.get(name)
                if policy is not None and problem is not None and problem != policy.growth_problem:
                    await try_propose(self._proposer, DelayReplica(name, problem))

    async def _try_add_mirror(self, state: State, name: str) -> str | None:
        """Try to add a mirror to the volume, and return the problem to show to users.

        Return "" if there is no problem, and None if the decision has to wait.
        """
        layout = CoMountedVolumesCache(state)
        volumes = layout.list_group_volumes(name) if name in state.volumes else ()
        if volumes[:1] != (name,) or not may_add_mirror(state, volumes):
            return ""
        volume, hosts = state.volumes[name], layout.make_host_evaluator(volumes)
        if (
            count_pool_capable_nodes(state, volume.namespace) < MIN_NODES_TO_FENCE
            or hosts.explain_why_group_cannot_move()
        ):
            return ""
        ready = {key: node for key, node in sorted(state.nodes.items()) if node.schedulable}
        if volume.node_id not in ready or len(ready) < MIN_NODES_TO_FENCE:
            return None
        for spec in layout.list_specs_mounting(volumes):
            if isinstance(spec, AppSpec) and spec.without_copy == "wait":
                return (
                    f"{strip_namespace(spec.name)} has `without_copy: wait`, so its commits would stall"
                    " during the first sync"
                )
        writer = ready.pop(volume.node_id)
        allowed = [node for node in ready.values() if hosts.may_store_data(node)]
        targets = [node for node in allowed if not hosts.explain_why_apps_cannot_start(node)]
        if not targets:
            # An app that its user has pinned to one node is not a problem to report.
            return hosts.explain_why_apps_cannot_start(allowed[0]) if allowed else ""
        # Skip nodes that are receiving a full copy, because their free space is misleading.
        busy = {each.node_id for group in state.volume_groups.values() for each in group.mirrors if not each.current}
        idle = [node for node in targets if node.id not in busy]
        attempt = name, frozenset(node.id for node in idle)
        if not idle or attempt in self._retry_at_s:
            return None
        began_s = trio.current_time()
        if problem := await self._add_mirror_on_best_node(volumes, writer, idle, hosts):
            self._retry_at_s[attempt] = began_s + max(RETRY_S, _RETRY_FACTOR * (trio.current_time() - began_s))
        return problem if len(idle) == len(targets) else None

    async def _add_mirror_on_best_node(
        self, volumes: tuple[str, ...], writer: Node, targets: Sequence[Node], hosts: VolumeHostEvaluator
    ) -> str:
        """Add a mirror on the best target that has enough free space. Return "" on success, or else the reason."""
        try:
            usages = [await self._nodes.call(writer.id, USAGE, name) for name in volumes]
        except VolumeError as error:
            return f"its size could not be measured ({error})"
        size = sum(each.size_bytes + each.files * _FILE_OVERHEAD_BYTES for each in usages)
        problem, ranked = "no other node has enough free disk space", []
        for node in targets:
            try:
                free = await self._nodes.call(node.id, POOL_CAPACITY, None)
            except VolumeError as error:
                problem = f"the free space of node {node.id} could not be measured ({error})"
                continue
            if free >= SPARE_FACTOR * size + SPARE_BYTES:
                harms_database, is_foreign = hosts.rank_architecture_mismatch(node.id)
                ranked.append((harms_database, find_zone(node) == find_zone(writer), is_foreign, -free, node.id))
        if not ranked:
            return problem
        return (await try_propose(self._proposer, AddReplica(volumes, writer.id, min(ranked)[-1]))).problem


def _list_volumes_awaiting_mirror(state: State) -> list[str]:
    return state.find(secondary_indexes.GROWING_POLICIES, "") if has_pools_for_failover(state) else []
