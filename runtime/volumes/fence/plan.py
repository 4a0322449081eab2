"""Decides which volumes a replica's network needs a lease on before its fence lets traffic pass.

Volumes are identified by the engine names of their copies, because a lease covers one copy and not its successors. This
module does no I/O.
"""

from collections.abc import Iterable, Mapping

from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import is_pooled
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.copy_records import find_live_copy
from consensus.queries.volumes.volume_groups import (
    explain_unfenceable_replica,
    find_volume_group,
    is_in_pool,
    list_group_tasks,
)
from consensus.store.state import State
from runtime.volumes.fence.interface import FenceError

_PLAIN_RUNTIMES = ("runc", "crun", "youki", "nvidia")


class FencePlan:
    """The fencing requirements that one cluster state places on a node.

    Args:
        is_current: whether the local cluster state has caught up with a leader since the daemon started. Until then, it
            may be older than the fences in the kernel.

    Attributes:
        groups: the node's volume groups that have a fence.
        copies: maps each live copy in the node's pool to its volume.
        fenced: the copies that need a lease.
        armed: the fenced copies that must never serve without a lease, even briefly.
        released: the copies that are known to need no lease.
    """

    def __init__(self, state: State, node_id: str, *, is_current: bool) -> None:
        self.state = state
        self._node_id = node_id
        self.is_current = is_current
        self.groups = [each for each in state.volume_groups.values() if each.writer == node_id and each.fence != "off"]
        here = (copy for copy in state.live_copies.values() if copy.node_id == node_id)
        self.copies = {copy.engine_name: copy.volume for copy in here if is_pooled(copy.engine_name)}
        groups = {name: group for name, volume in self.copies.items() if (group := find_volume_group(state, volume))}
        self.fenced = frozenset(name for name, group in groups.items() if group.fence != "off")
        self.armed = frozenset(name for name, group in groups.items() if group.fence == "armed" and is_current)
        failing = {name for name, group in groups.items() if group.failover is not None}
        self.released = frozenset(self.copies.keys() - self.fenced - failing if is_current else ())

    def select_fenced_copies(self, volumes: Iterable[str]) -> frozenset[str]:
        """Return the copies that need a lease among `volumes`, which are given by their cluster names."""
        copies = (find_live_copy(self.state, name, self._node_id) for name in volumes)
        return self.fenced.intersection(copy.engine_name for copy in copies if copy is not None)

    def map_fenced_copies_by_task(self) -> dict[str, frozenset[str]]:
        """Return the copies that need a lease and that each task's containers will mount, by task ID."""
        planned: dict[str, frozenset[str]] = {}
        for name in self.fenced:
            for task in self.state.list_tasks_mounting_volume(self.copies[name]):
                planned[task.id] = planned.get(task.id, frozenset()) | {name}
        return planned

    def choose(self, *, enforced: frozenset[str], mounted: frozenset[str], planned: frozenset[str]) -> frozenset[str]:
        """Return the copies that a network needs a lease on.

        If the fence covers a copy that the cluster state no longer lists, another node has taken over. That copy stays
        in the result and never gets a lease, so the traffic stays blocked.

        Args:
            enforced: the copies that the network's fence currently covers.
            mounted: all copies that its running containers mount.
            planned: the fenced copies that its containers will mount.
        """
        kept = enforced - self.released
        if planned and self.is_current:
            # The network holder container outlives an app container that mounted the volume's previous copy, from
            # before a restore.
            kept &= mounted | self.fenced
        return kept | planned | (mounted & self.fenced)

    def explain_arming_blocker(self, group: VolumeGroup) -> str:
        """Return why the cluster state prevents the group's fence from being armed, or "" if nothing does."""
        if outside := [name for name in group.volumes if not is_in_pool(self.state, name)]:
            return f"volume {strip_namespace(outside[0])!r} is not in the storage pool yet"
        # Once armed, new tasks that cannot be fenced do not start until the leader has turned the fence off.
        for task in () if group.fence == "armed" else list_group_tasks(self.state, group):
            if not task.is_finished_job_attempt and (
                reason := explain_unfenceable_replica(self.state.resolve_task_spec(task))
            ):
                return f"{task.id} {reason}"
        return ""


def expects_fence(state: State, volume: str) -> bool:
    """Return whether a volume has a fence, or its policy requires one that the leader has not set up yet."""
    group, policy = find_volume_group(state, volume), state.volume_policies.get(volume)
    if group is not None:
        return group.fence != "off"
    return policy is not None and policy.copies > 1 and policy.failover == "auto"


def check_runtime_supports_fences(runtime: str) -> None:
    """Raise FenceError unless the runtime uses the host kernel's network stack, unlike gVisor and Kata."""
    if runtime and not any(name in runtime for name in _PLAIN_RUNTIMES):
        raise FenceError(f"the engine's runtime {runtime!r} may bypass the kernel's packet filter")


def do_grants_cover_copies(needed: frozenset[str], grants: Mapping[str, float], length_s: float) -> bool:
    """Return whether the leases in `grants` cover all `needed` copies for `length_s`.

    The kernel's timer must have been started before the leases were requested.
    """
    return all(grants.get(name, 0.0) >= length_s for name in needed)
