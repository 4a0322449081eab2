"""The daemon components for disaster recovery: they back up the cluster state and finish a cluster restore."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from hivemind.backups.checker import BackupChecker
from hivemind.cluster.orchestrator_deps import RaftViewAdapter
from hivemind.credentials.sealing import MemberKeys
from hivemind.node.core import NodeCore
from hivemind.orchestrator.leading import run_while_leader
from hivemind.recovery import portable_settings, progress
from hivemind.recovery.lost_images import LostImageReloader
from hivemind.recovery.state_backups import StateBackups
from runtime.backups.checks import CHECK_BACKUPS
from runtime.backups.repository.repository import Repository
from runtime.registry.content import Content
from runtime.supervision.supervisor import Component


class RecoveryComponents:
    def __init__(
        self, core: NodeCore, open_repository: Callable[[], Repository], content: Content, member_keys: MemberKeys
    ) -> None:
        self._fsm, self._raft = core.fsm, RaftViewAdapter(core.raft)
        settings = portable_settings.collect(core.config)
        self._backups = StateBackups(core.fsm, core.leader_proposer, open_repository, content, member_keys, settings)
        self._images = LostImageReloader(core.node_id, core.fsm, core.leader_proposer, open_repository, content)
        self._checker = BackupChecker(core.fsm, core.leader_proposer, open_repository)
        core.nodes.serve(CHECK_BACKUPS, self._checker.request)
        core.channel.serve(progress.SERVICE, self._serve_progress)

    def list_components(self) -> list[Component]:
        return [
            Component("state-backups", partial(run_while_leader, self._raft, self._backups.lead), outbound=True),
            Component("backup-checks", partial(run_while_leader, self._raft, self._checker.lead), outbound=True),
            Component("lost-images", partial(run_while_leader, self._raft, self._images.lead)),
        ]

    async def _serve_progress(self, _peer: str, _body: object) -> object:
        measured = progress.measure_progress(self._fsm.state, is_loading_images=self._images.is_loading)
        return msgspec.to_builtins(measured)
