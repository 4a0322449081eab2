"""The orchestrator's entry point.

It runs the reconciliation loop (`LeaderTermLoop`) while this node is the Raft leader.
"""

import structlog
import trio

from hivemind.orchestrator.config import OrchestratorConfig
from hivemind.orchestrator.deps import OrchestratorDeps
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.leader_term_loop import LeaderTermLoop

log = structlog.get_logger()


class Orchestrator:
    """The orchestrator service, which runs on every node but acts only on the leader."""

    def __init__(self, deps: OrchestratorDeps, config: OrchestratorConfig | None = None) -> None:
        self._deps = deps
        self._config = config or OrchestratorConfig()
        self._config.validate()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled."""
        task_status.started()
        await run_while_leader(self._deps.raft, self._run_leader_term, retry_pause_s=self._config.retry_pause_s)

    async def _run_leader_term(self, term: int) -> None:
        log.info("orchestrator_leads", term=term, index=self._deps.fsm.index)
        try:
            await LeaderTermLoop(self._deps, self._config).run()
        finally:
            log.info("orchestrator_deposed", term=term)
