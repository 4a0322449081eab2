"""The daemon components that back up and restore the volumes and host paths of this node."""

from collections.abc import Awaitable, Callable
from functools import partial

from consensus.model.backup_policy import POLICY_ARCHIVE
from hivemind.node.components.keys import KeyComponents
from hivemind.node.core import NodeCore
from hivemind.node.monitors.backup_target_watch import BackupTargetWatch
from runtime.backups.capture.rpc_handlers import CaptureRpcHandler
from runtime.backups.capture.session import CaptureDeps
from runtime.backups.repository_opener import RepositoryOpener
from runtime.backups.restore.database_check import CHECK_DATABASE, check_database
from runtime.backups.restore.host_path_restores import HostPathRestorer
from runtime.backups.restore.restore_runner import RestoreStepRunner
from runtime.backups.restore.schedule_sources import ScheduleSources
from runtime.backups.restore.volume_fetch import VolumeFetcher
from runtime.databases.node_component import NodeDatabases
from runtime.engine.cgroups import Cgroups
from runtime.ssrf_protection import UserUrlGuard
from runtime.supervision.supervisor import Component
from runtime.volumes.backups.concurrency_slots import compute_slot_count
from runtime.volumes.backups.dump_execution import DumpCommandRunner
from runtime.volumes.backups.dump_restores import DumpRestores
from runtime.volumes.backups.runner import BackupRunner
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.data import VolumeData
from runtime.volumes.gateway import RESTORE_DUMP
from runtime.volumes.host_paths.safe_access import HostPathAccess
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.sharing.service import FolderShares


class BackupComponents:
    """Builds the backup components. `repositories` opens backup repositories, and `volumes` the backups of schedules.

    Databases archive to these, so `get_databases` may be called only after all components are built.
    """

    def __init__(
        self,
        core: NodeCore,
        volume_data: VolumeData,
        keys: KeyComponents,
        urls: UserUrlGuard,
        caught_up: Callable[[], Awaitable[None]],
        get_databases: Callable[[], NodeDatabases],
    ) -> None:
        config, node_id, fsm = core.config, core.node_id, core.fsm
        self._data = volume_data
        self._dump_commands = dump_commands = DumpCommandRunner(node_id, core.engine, lambda: fsm.state)
        # Prefer the cgroup limit: a machine that is itself a container reports its host's memory.
        slots = compute_slot_count(Cgroups().read_limit("memory", "") or core.facts.memory_bytes)
        self.volumes = backups = VolumeBackups(
            volume_data,
            state=lambda: fsm.state,
            unseal=keys.member_keys.unseal,
            urls=urls,
            commands=dump_commands,
            find_witness=lambda spec: get_databases().find_backup_observer(spec.volume, spec.name),
            slots=slots,
            verify_archive=lambda schedule, check: get_databases().verify_archive(schedule, check),
        )
        self._runner = BackupRunner(
            node_id, fsm, core.proposer, backups, caught_up, slots=slots, crashes=core.crashes.count
        )
        self.repositories = RepositoryOpener(
            lambda: fsm.state, keys.member_keys.unseal, urls, config.data_dir / "backup-cache"
        )
        self._host_paths = host_paths = HostPathAccess(
            lambda: fsm.state, core.engine, config.data_dir, is_local=core.engine_is_local
        )
        FolderShares(core.nodes, host_paths, lambda: fsm.state).serve()
        capture_deps = CaptureDeps(
            node_id=node_id,
            engine=core.engine,
            data=volume_data,
            host_paths=host_paths,
            dumps=dump_commands,
            repositories=self.repositories,
            slots=self._runner.slots,
            scratch=config.data_dir,
            find_witness=lambda volume: get_databases().find_backup_observer(volume, POLICY_ARCHIVE),
        )
        core.nodes.serve(CHECK_DATABASE, partial(check_database, capture_deps.dumps))
        self._captures = CaptureRpcHandler(fsm, core.nodes, capture_deps)
        self._target_watch = BackupTargetWatch(node_id, fsm, core.proposer, backups, caught_up)

    def list_components(self) -> list[Component]:
        return [
            Component("backups", self._runner.run),
            Component("backup-targets", self._target_watch.run, outbound=True),
            Component("captures", self._captures.run, outbound=True),
        ]

    def make_restore_components(
        self,
        core: NodeCore,
        provider: VolumeProvider,
        databases: NodeDatabases,
        caught_up: Callable[[], Awaitable[None]],
    ) -> list[Component]:
        """Build the components that restore dumps, volumes and host paths, and register their peer RPC service."""
        dump_restores = DumpRestores(
            self.volumes,
            self._dump_commands,
            self._data,
            provider,
            fsm=core.fsm,
            proposer=core.proposer,
            caught_up=caught_up,
        )
        core.nodes.serve(RESTORE_DUMP, dump_restores.restore)
        schedules = ScheduleSources(provider, self._data, self.volumes, self._dump_commands, databases.restorer.restore)
        fetcher = VolumeFetcher(
            provider, self._data, self._dump_commands, self.repositories, databases.workbench, schedules
        )
        paths = HostPathRestorer(self._host_paths, self.repositories)
        steps = RestoreStepRunner(core.node_id, core.fsm, core.proposer, fetcher, paths, self._runner.slots, caught_up)
        return [Component("dump-restores", dump_restores.run), Component("restore-data", steps.run)]
