"""Record the homes of the mounted sources of stacks that an earlier version, or one of its clients, has deployed."""

import structlog
import trio

from api.deps import Deps
from api.views.stack import find_stack_files_secret
from consensus.commands import RecordSources
from consensus.log.feature_levels import SOURCE_HOMES
from consensus.model.secret import SecretUnavailable
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.store import secondary_indexes
from consensus.store.state import State
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from runtime.supervision.error_boundary import catch_and_report
lazy from api.compose_syntax.errors import ComposeError
lazy from api.stacks.mounts.derivation import derive_sources
lazy from api.stacks.source.stored_files import decompress_files

log = structlog.get_logger()

PAUSE_S = 2.0


class SourceHomeRecorder:
    """Derives missing records on the leader. The state machine cannot, since the files are encrypted."""

    def __init__(self, deps: Deps, proposer: Proposer, raft: RaftView) -> None:
        self._deps = deps
        self._proposer = proposer
        self._raft = raft

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, lambda _term: self._run_as_leader())

    async def _run_as_leader(self) -> None:
        fsm = self._deps.replica
        await fsm.watch.wait_until(lambda: fsm.state.feature_level >= SOURCE_HOMES)
        tried: dict[str, object] = {}
        while True:
            stacks = sorted(fsm.state.list_terms(secondary_indexes.UNRECORDED_VOLUMES_BY_STACK))
            inputs = {stack: _describe_inputs(fsm.state, stack) for stack in stacks}
            watched = fsm.state.select_fields("volumes", "stack_deploys")
            tried = {stack: each for stack, each in tried.items() if inputs.get(stack) == each}
            for stack in sorted(inputs.keys() - tried.keys()):
                with catch_and_report(f"stack {stack}"):
                    if await self._record(stack):
                        tried[stack] = inputs[stack]
            if len(tried) == len(inputs):
                await fsm.wait_for_change(**watched)
            await trio.sleep(PAUSE_S)

    async def _record(self, stack: str) -> bool:
        """Record what the stack's stored files show. Return False if that must be tried again."""
        state = self._deps.replica.state
        if (secret := find_stack_files_secret(state, stack)) is None:
            return True
        try:
            stored = self._deps.secret_values.open(state, secret.name, secret.version)
        except SecretUnavailable:
            return False
        command = await trio.to_thread.run_sync(_derive, state, stack, stored)
        return command is None or not command.sources or (await try_propose(self._proposer, command)).is_accepted


def _describe_inputs(state: State, stack: str) -> object:
    """Return a value that changes whenever another attempt might find more."""
    is_deploying = bool(state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, stack))
    secret = find_stack_files_secret(state, stack)
    return state.find(secondary_indexes.UNRECORDED_VOLUMES_BY_STACK, stack), secret and secret.version, is_deploying


def _derive(state: State, stack: str, stored: bytes) -> RecordSources | None:
    if state.get_indexed_keys(secondary_indexes.OPEN_DEPLOYS, stack):
        return None  # The files are those of the new version, and the mounts may still be those of the old.
    try:
        return derive_sources(state, stack, decompress_files(stored))
    except ComposeError:
        # The files need others that were not stored. The next deploy claims the volumes by their names.
        log.info("source_homes_not_derived", stack=stack)
        return None
