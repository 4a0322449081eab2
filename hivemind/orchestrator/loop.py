"""The orchestrator's entry point: runs the reconciliation loop (`Term`) while this node is the Raft leader."""

from __future__ import annotations

import structlog
import trio

from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import Deps
from hivemind.orchestrator.leading import while_leading
from hivemind.orchestrator.term import Term

log = structlog.get_logger()


class Orchestrator:
    """The orchestrator service, which runs on every node but acts only on the leader."""

    def __init__(self, deps: Deps, config: OrchestratorConfig | None = None) -> None:
        self._deps = deps
        self._config = config or OrchestratorConfig()
        self._config.validate()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled."""
        task_status.started()
        await while_leading(self._deps.raft, self._lead, retry_pause_s=self._config.retry_pause_s)

    async def _lead(self, term: int) -> None:
        log.info("orchestrator_leads", term=term, index=self._deps.fsm.index)
        try:
            await Term(self._deps, self._config).run()
        finally:
            log.info("orchestrator_deposed", term=term)
