"""The daemon components that run this node's containers, and keep their logs and usage metrics."""

import time
from collections.abc import Awaitable, Callable
from functools import partial

from consensus.model.task import Task, TaskStatus
from consensus.replica.state_machine import StateMachine
from hivemind.node.components.exports import TracingComponents
from hivemind.node.components.fences import make_fence_controller
from hivemind.node.components.images import ImageComponents
from hivemind.node.components.keys import KeyComponents
from hivemind.node.components.local_volumes import LocalVolumeComponents
from hivemind.node.components.network import NetworkComponents
from hivemind.node.components.proxy import ProxyComponents
from hivemind.node.core import NodeCore
from hivemind.node.secret_config_values import SecretAndConfigReader
from membership import Membership
from runtime.agent import Agent
from runtime.agent_config import AgentConfig
from runtime.container_gateway.client import ContainerGateway
from runtime.container_gateway.local_handlers import LAYER_DATA, LocalContainerHandlers
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.data_mounts.memory_folder import node_memory_folder
from runtime.data_mounts.written_files import FIND_WRITTEN_COPIES, WrittenFiles
from runtime.logs.retained_logs import RetainedLogs
from runtime.network.overlay.attachment import allow_every_task_start, attach_default_network
from runtime.node.conditions import NodeConditions
from runtime.node.former_node_cleanup import FormerNodeCleaner
from runtime.node.resource_sampler import ResourceSampler
from runtime.ssrf_protection import UserUrlGuard
from runtime.tasks.engine_operations import ContainerDeps
from runtime.usage_history.sampler import READ_USAGE, UsageSampler
from runtime.volumes.mirrors.node import NodeVolumeReplication


class ContainerComponents:
    """Builds the agent, and the components around it.

    `gateway` gives access to the containers of all nodes, and `local` to this node's. Volume replication needs the
    agent, so `get_mirrors` may be called only after all components are built.
    """

    def __init__(
        self,
        core: NodeCore,
        membership: Membership,
        caught_up: Callable[[], Awaitable[None]],
        *,
        keys: KeyComponents,
        network: NetworkComponents,
        images: ImageComponents,
        proxy: ProxyComponents,
        tracing: TracingComponents,
        conditions: NodeConditions,
        urls: UserUrlGuard,
        agent_config: AgentConfig,
        get_mirrors: Callable[[], NodeVolumeReplication],
    ) -> None:
        config, node_id, fsm, overlay = core.config, core.node_id, core.fsm, network.overlay
        self.kept_logs = kept_logs = RetainedLogs(
            config.data_dir / "kept-logs", namespace_of=partial(_find_removed_task_namespace, fsm)
        )
        self.data_delivery = SecretAndConfigDelivery(
            fsm,
            core.engine,
            node_memory_folder(core.identity.cluster_id, node_id),
            SecretAndConfigReader(fsm, keys.secret_values),
            written=WrittenFiles(config.data_dir.resolve() / "written-files"),
            remote=not core.engine_is_local,
        )

        self.volumes = LocalVolumeComponents(core, keys, images, urls, get_mirrors)

        def note_status(task_id: str, status: TaskStatus) -> None:
            network.packet_rules.on_task_report()
            tracing.containers.on_status_change(task_id, status)

        async def drain(task_id: str) -> None:
            await proxy.drain.wait(task_id)
            await network.packet_rules.delete_closed_conntrack_entries(task_id)

        self.fences = make_fence_controller(core, caught_up, lambda: get_mirrors().measure_remote_mirror_lags())
        self.agent = Agent(
            ContainerDeps(
                cluster_id=core.identity.cluster_id,
                node_id=node_id,
                facts=core.facts,
                engine=core.engine,
                images=images.pulls,
                volumes=self.volumes.provider,
                data=self.data_delivery,
                kept_logs=kept_logs,
                fences=self.fences,
                attach=attach_default_network if overlay is None else overlay.get_container_network,
                admit=allow_every_task_start
                if network.container_network is None
                else network.container_network.wait_until_ready_for_task,
                now_s=time.time,
            ),
            agent_config,
            fsm=fsm,
            proposer=core.proposer,
            caught_up=caught_up,
            conditions=conditions,
            on_status=note_status,
            drain=drain,
        )
        self.former_nodes = FormerNodeCleaner(
            node_id, core.identity.cluster_id, fsm, core.engine, caught_up, self.agent.site_files.save_before_removal
        )
        self.vitals = ResourceSampler(
            config.data_dir,
            containers=lambda: self.agent.container_count,
            publish=membership.set_vitals,
            count_nodes=lambda: len(fsm.state.nodes),
        )
        self.usage = UsageSampler(
            node_id,
            fsm,
            core.engine,
            lambda: self.agent.running,
            folder=config.data_dir,
            local=core.engine_is_local,
            requests=partial(proxy.figures.read, max_age_s=0.5),
        )
        core.nodes.serve(FIND_WRITTEN_COPIES, self.data_delivery.find_written_copies)
        core.nodes.serve(READ_USAGE, self.usage.read)
        core.nodes.serve(LAYER_DATA, self.agent.layers.get_scan_result)
        self.local = LocalContainerHandlers(self.agent, core.engine, lambda: list(self.vitals.history), kept_logs)
        self.gateway = ContainerGateway(core.nodes, self.local)


def _find_removed_task_namespace(fsm: StateMachine, task: Task) -> str | None:
    """Return the namespace of a task that is no longer in the cluster state, or None if its app or job is gone.

    An app or job created after the task does not count: it only reuses the name, perhaps in another namespace.
    """
    state = fsm.state
    owner = state.apps.get(task.app) or state.jobs.get(task.app)
    return owner.spec.namespace if owner is not None and owner.created_at_s <= task.created_at_s else None
