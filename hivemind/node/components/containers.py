"""The daemon components that run this node's containers and manage their volumes, logs and usage metrics."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from functools import partial

from consensus.model.backup_policy import POLICY_ARCHIVE
from consensus.model.task import Task, TaskStatus
from consensus.replica.state_machine import StateMachine
from hivemind.node.components.exports import TracingComponents
from hivemind.node.components.fences import make_fence_controller
from hivemind.node.components.images import ImageComponents
from hivemind.node.components.keys import KeyComponents
from hivemind.node.components.network import NetworkComponents
from hivemind.node.components.proxy import ProxyComponents
from hivemind.node.core import NodeCore
from hivemind.node.monitors.backup_target_watch import BackupTargetWatch
from hivemind.node.monitors.mirror_lag_watch import MirrorLagWatch
from hivemind.node.monitors.volume_space_watch import VolumeSpaceWatch
from hivemind.node.secret_config_values import SecretAndConfigReader
from membership import Membership
from runtime.adoption.adoption_runner import AdoptionRunner
from runtime.adoption.inventory import ProjectInspector
from runtime.adoption.restart_alert import ProjectRestartWatch
from runtime.agent import Agent
from runtime.agent_config import AgentConfig
from runtime.backups.capture.rpc_handlers import CaptureRpcHandler
from runtime.backups.capture.session import CaptureDeps
from runtime.backups.repository_archive import open_archive
from runtime.backups.repository_opener import RepositoryOpener
from runtime.backups.restore.database_check import CHECK_DATABASE, check_database
from runtime.backups.restore.host_path_restores import HostPathRestorer
from runtime.backups.restore.restore_runner import RestoreStepRunner
from runtime.backups.restore.schedule_sources import ScheduleSources
from runtime.backups.restore.volume_fetch import VolumeFetcher
from runtime.container_gateway.client import ContainerGateway
from runtime.container_gateway.local_handlers import LAYER_DATA, LocalContainerHandlers
from runtime.data_mounts.delivery import SecretAndConfigDelivery
from runtime.data_mounts.memory_folder import node_memory_folder
from runtime.data_mounts.written_files import FIND_WRITTEN_COPIES, WrittenFiles
from runtime.databases.helper_containers import HelperContainers
from runtime.databases.node_component import NodeDatabases
from runtime.databases.supervisor import SupervisorDeps
from runtime.engine.cgroups import Cgroups
from runtime.logs.retained_logs import RetainedLogs
from runtime.network.overlay.attachment import allow_every_task_start, attach_default_network
from runtime.node.conditions import NodeConditions
from runtime.node.former_node_cleanup import FormerNodeCleaner
from runtime.node.resource_sampler import ResourceSampler
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.supervisor import Component
from runtime.tasks.engine_operations import ContainerDeps
from runtime.usage_history.sampler import READ_USAGE, UsageSampler
from runtime.volumes.backups.concurrency_slots import compute_slot_count
from runtime.volumes.backups.dump_execution import DumpCommandRunner
from runtime.volumes.backups.dump_restores import DumpRestores
from runtime.volumes.backups.runner import BackupRunner
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.fence.override import OverrideFile
from runtime.volumes.folders.copies import FolderCopies
from runtime.volumes.folders.store import FolderStore
from runtime.volumes.free_space import VolumeFreeSpaceMeter
from runtime.volumes.gateway import RESTORE_DUMP, VolumeGateway
from runtime.volumes.host_paths.safe_access import HostPathAccess
from runtime.volumes.kept.unreplicated_files import UnreplicatedFiles
from runtime.volumes.mirrors.node import NodeVolumeReplication
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.usage_tracker import list_task_volumes
from runtime.volumes.pool.growth import GrowthPolicy
from runtime.volumes.pool.location import get_pool_directory
from runtime.volumes.pool.pool import StoragePool
from runtime.volumes.pool.report import make_pool_reporter
from runtime.volumes.pool_moves import PoolMoves
from runtime.volumes.sharing.service import FolderShares


class ContainerComponents:
    """Builds the container, volume and backup components of a node.

    `gateway` and `volumes` give access to the containers and volumes of all nodes. `local` covers only this node's
    containers.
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

        self.pool = StoragePool(
            get_pool_directory(config.data_dir),
            growth=GrowthPolicy(max_bytes=config.pool_max_size),
            docker_host=core.docker_host,
        )
        self.pool_reporter = make_pool_reporter(
            node_id, core.boot_id, fsm, core.proposer, self.pool, lambda: self.mirrors.health.get_damage_report()
        )

        def note_status(task_id: str, status: TaskStatus) -> None:
            network.packet_rules.on_task_report()
            tracing.containers.on_status_change(task_id, status)

        async def drain(task_id: str) -> None:
            await proxy.drain.wait(task_id)
            await network.packet_rules.delete_closed_conntrack_entries(task_id)

        self.fences = make_fence_controller(core, caught_up, lambda: self.mirrors.measure_remote_mirror_lags())
        self.folders = folders = FolderStore(images.content, lambda: fsm.state, config.data_dir / "folder-syncs")
        self.folder_copies = FolderCopies(core.engine, folders, cluster_id=core.identity.cluster_id, node_id=node_id)
        provider = VolumeProvider(
            core.engine,
            cluster_id=core.identity.cluster_id,
            node_id=node_id,
            state=lambda: fsm.state,
            proposer=core.proposer,
            mounts=partial(list_task_volumes, fsm),
            unseal=keys.member_keys.unseal,
            urls=urls,
            pool=self.pool,
            provide_folder=self.folder_copies.ensure_local_copy,
        )
        self.agent = Agent(
            ContainerDeps(
                cluster_id=core.identity.cluster_id,
                node_id=node_id,
                facts=core.facts,
                engine=core.engine,
                images=images.pulls,
                volumes=provider,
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
        self.former_nodes = FormerNodeCleaner(node_id, core.identity.cluster_id, fsm, core.engine, caught_up)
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

        volume_data = VolumeData(core.engine, provider, self.agent.volume_cleaner)
        self.pool_moves = PoolMoves(
            core.engine,
            provider,
            self.agent.volume_cleaner,
            volume_data,
            pool=self.pool,
            fsm=fsm,
            proposer=core.proposer,
            caught_up=caught_up,
        )
        ProjectInspector(core.engine, is_local=core.engine_is_local).register_rpcs(core.nodes)
        self._adoptions = AdoptionRunner(
            node_id,
            fsm=fsm,
            proposer=core.proposer,
            engine=core.engine,
            data=volume_data,
            pool=self.pool,
            pulls=images.pulls,
            report_ports=network.port_reporter.scan_and_report,
            caught_up=caught_up,
        )
        self._returns = ProjectRestartWatch(node_id, fsm, core.proposer, core.engine, caught_up)
        dump_commands = DumpCommandRunner(node_id, core.engine, lambda: fsm.state)
        # Prefer the cgroup limit: a machine that is itself a container reports its host's memory.
        slots = compute_slot_count(Cgroups().read_limit("memory", "") or core.facts.memory_bytes)
        backups = VolumeBackups(
            volume_data,
            state=lambda: fsm.state,
            unseal=keys.member_keys.unseal,
            urls=urls,
            commands=dump_commands,
            find_witness=lambda spec: self.databases.find_backup_observer(spec.volume, spec.name),
            slots=slots,
            verify_archive=lambda schedule, check: self.databases.verify_archive(schedule, check),
        )
        self.dump_restores = DumpRestores(
            backups,
            dump_commands,
            volume_data,
            provider,
            fsm=fsm,
            proposer=core.proposer,
            caught_up=caught_up,
        )
        core.nodes.serve(RESTORE_DUMP, self.dump_restores.restore)
        self.backup_runner = BackupRunner(
            node_id, fsm, core.proposer, backups, caught_up, slots=slots, crashes=core.crashes.count
        )
        self.repositories = RepositoryOpener(
            lambda: fsm.state, keys.member_keys.unseal, urls, config.data_dir / "backup-cache"
        )
        self.backup_slots = self.backup_runner.slots
        host_paths = HostPathAccess(lambda: fsm.state, core.engine, config.data_dir, is_local=core.engine_is_local)
        FolderShares(core.nodes, host_paths, lambda: fsm.state).serve()
        capture_deps = CaptureDeps(
            node_id=node_id,
            engine=core.engine,
            data=volume_data,
            host_paths=host_paths,
            dumps=dump_commands,
            repositories=self.repositories,
            slots=self.backup_slots,
            scratch=config.data_dir,
            find_witness=lambda volume: self.databases.find_backup_observer(volume, POLICY_ARCHIVE),
        )
        core.nodes.serve(CHECK_DATABASE, partial(check_database, capture_deps.dumps))
        self._captures = CaptureRpcHandler(fsm, core.nodes, capture_deps)
        self._target_watch = BackupTargetWatch(node_id, fsm, core.proposer, backups, caught_up)
        self.volumes = VolumeGateway(core.nodes, volume_data, backups)
        self.mirrors: NodeVolumeReplication = NodeVolumeReplication(
            fsm=fsm,
            proposer=core.proposer,
            nodes=core.nodes,
            engine=core.engine,
            pool=self.pool,
            provider=provider,
            cleaner=self.agent.volume_cleaner,
            pulls=images.pulls,
            caught_up=caught_up,
            complete=lambda *arguments: self.databases.receivers.add_wal_to_copy(*arguments),
            is_unfenced=OverrideFile(config.data_dir).taken.exists,
        )
        self._kept_files = UnreplicatedFiles(
            fsm=fsm,
            proposer=core.proposer,
            nodes=core.nodes,
            engine=core.engine,
            store=self.mirrors.store,
            data=volume_data,
            caught_up=caught_up,
        )
        database_deps = SupervisorDeps(
            fsm=fsm,
            proposer=core.proposer,
            nodes=core.nodes,
            engine=core.engine,
            open_archive=lambda volume, name: open_archive(backups, self.repositories, fsm.state, volume, name),
            find_link=self.mirrors.find_link,
            is_unfenced=OverrideFile(config.data_dir).taken.exists,
            locate_volume=volume_data.find_accessible_copy,
        )
        helpers = HelperContainers(core.engine, images.pulls, core.identity.cluster_id, node_id)
        self.databases: NodeDatabases = NodeDatabases(
            database_deps,
            helpers,
            volume_data,
            provider,
            self.data_delivery,
            self.mirrors.store,
            config.data_dir,
            caught_up,
        )
        schedules = ScheduleSources(provider, volume_data, backups, dump_commands, self.databases.restorer.restore)
        fetcher = VolumeFetcher(
            provider, volume_data, dump_commands, self.repositories, self.databases.workbench, schedules
        )
        paths = HostPathRestorer(host_paths, self.repositories)
        self._restores = RestoreStepRunner(node_id, fsm, core.proposer, fetcher, paths, self.backup_slots, caught_up)
        self.copy_watch = MirrorLagWatch(fsm, core.proposer, self.mirrors)
        space = VolumeFreeSpaceMeter(core.engine, core.identity.cluster_id, node_id, self.pool)
        self.volume_watch = (
            VolumeSpaceWatch(node_id, fsm, core.proposer, space, caught_up) if core.engine_is_local else None
        )

    def list_components(self) -> list[Component]:
        """Return the container, volume and backup components, except the agent and the fence controller."""
        return [
            Component("storage-pool", self.pool.run),
            Component("pool-health", self.mirrors.health.run),
            Component("pool-reports", self.pool_reporter.run),
            Component("former-nodes", self.former_nodes.run),
            Component("vitals", self.vitals.run),
            Component("pool-moves", self.pool_moves.run),
            Component("adoptions", self._adoptions.run),
            Component("adopted-projects", self._returns.run),
            Component("folder-copies", self.folder_copies.run),
            Component("backups", self.backup_runner.run),
            Component("backup-targets", self._target_watch.run, outbound=True),
            Component("captures", self._captures.run, outbound=True),
            Component("kept-files", self._kept_files.run),
            Component("volume-copies", self.mirrors.run),
            Component("databases", self.databases.run),
            Component("copy-watch", self.copy_watch.run),
            Component("dump-restores", self.dump_restores.run),
            Component("restore-data", self._restores.run),
            Component("usage-history", self.usage.run),
            Component("kept-logs", self.kept_logs.run),
            *([] if self.volume_watch is None else [Component("volume-watch", self.volume_watch.run)]),
        ]


def _find_removed_task_namespace(fsm: StateMachine, task: Task) -> str | None:
    """Return the namespace of a task that is no longer in the cluster state, or None if its app or job is gone.

    An app or job created after the task does not count: it only reuses the name, perhaps in another namespace.
    """
    state = fsm.state
    owner = state.apps.get(task.app) or state.jobs.get(task.app)
    return owner.spec.namespace if owner is not None and owner.created_at_s <= task.created_at_s else None
