"""Builds the component that fences containers whose volumes fail over automatically.

A fence blocks a container's network traffic when this node's lease on the volume expires.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from hivemind.cluster.connection_reset import reset_old_writer_connections
from hivemind.cluster.leader_calls import LeaderReplaced
from hivemind.node.core import NodeCore
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker.pause_image import has_program
from runtime.network.nft.connection_resets import reset_connections
from runtime.volumes.fence.kernel import LinuxKernel
from runtime.volumes.fence.lease_renewer import FenceController
from runtime.volumes.fence.lease_requests import LeaseRequester
from runtime.volumes.fence.override import OverrideFile
from runtime.volumes.mirrors.services import LEASE, PROMISE, LeaseRequest
from runtime.volumes.results import VolumeUnreachable


def make_fence_controller(
    core: NodeCore, caught_up: Callable[[], Awaitable[None]], measure_lags: Callable[[], dict[str, dict[str, float]]]
) -> FenceController:
    async def ask_leader(request: LeaseRequest) -> dict[str, float]:
        # Asking again is safe, because the lease counts from before the first request.
        while (leader_id := core.raft.leader_id) is not None:
            with suppress(LeaderReplaced), core.leader_calls.abort_if_replaced(leader_id):
                return await core.nodes.call(leader_id, LEASE, request)
        raise VolumeUnreachable("the cluster has no leader now")

    return FenceController(
        node_id=core.node_id,
        cluster_id=core.identity.cluster_id,
        fsm=core.fsm,
        proposer=core.proposer,
        engine=core.engine,
        kernel=LinuxKernel(),
        grants=LeaseRequester(
            core.node_id,
            ask_leader=ask_leader,
            ask_mirror=lambda node_id, request: core.nodes.call(node_id, PROMISE, request),
            measure_lags=measure_lags,
            override=OverrideFile(core.config.data_dir),
        ),
        caught_up=caught_up,
        reset_clients=lambda: reset_old_writer_connections(core.fsm, core.node_id, reset_connections),
        obstacle=_find_fencing_blocker(core),
    )


def _find_fencing_blocker(core: NodeCore) -> str:
    if not isinstance(core.engine, DockerEngine):
        return "the replicas of the process engine have the host's network"
    if not core.engine_is_local:
        return "the container engine runs on another machine"
    if not has_program(core.facts.architecture):
        return f"fences need an engine on amd64 or arm64, not on {core.facts.architecture}"
    return ""
