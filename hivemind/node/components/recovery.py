"""The daemon components for disaster recovery: they back up the cluster state and finish a cluster restore."""

from collections.abc import Callable
from functools import partial

import msgspec

from hivemind.backups.repository_checker import BackupChecker
from hivemind.cluster.orchestrator_deps import RaftViewAdapter
from hivemind.credentials.sealing import MemberKeys
from hivemind.node.core import NodeCore
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.recovery import cluster_restore_progress, portable_settings
from hivemind.recovery.lost_images import LostImageReloader
from hivemind.recovery.state_backups import StateBackupUploader
from runtime.backups.integrity_checks import CHECK_BACKUPS
from runtime.backups.repository.repository import Repository
from runtime.registry.cluster_store import Content
from runtime.supervision.supervisor import Component


class RecoveryComponents:
    def __init__(
        self, core: NodeCore, open_repository: Callable[[], Repository], content: Content, member_keys: MemberKeys
    ) -> None:
        self._fsm, self._raft = core.fsm, RaftViewAdapter(core.raft)
        settings = portable_settings.collect_portable_settings(core.config)
        self._backups = StateBackupUploader(
            core.fsm, core.leader_proposer, open_repository, content, member_keys, settings
        )
        self._images = LostImageReloader(core.node_id, core.fsm, core.leader_proposer, open_repository, content)
        self._checker = BackupChecker(core.fsm, core.leader_proposer, open_repository)
        core.nodes.serve(CHECK_BACKUPS, self._checker.handle_check_request)
        core.channel.serve(cluster_restore_progress.SERVICE, self._serve_recovery_progress)

    def list_components(self) -> list[Component]:
        return [
            Component(
                "state-backups", partial(run_while_leader, self._raft, self._backups.run_as_leader), outbound=True
            ),
            Component(
                "backup-checks", partial(run_while_leader, self._raft, self._checker.run_as_leader), outbound=True
            ),
            Component("lost-images", partial(run_while_leader, self._raft, self._images.run_as_leader)),
        ]

    async def _serve_recovery_progress(self, _peer: str, _body: object) -> object:
        measured = cluster_restore_progress.measure_progress(self._fsm.state, is_loading_images=self._images.is_loading)
        return msgspec.to_builtins(measured)
