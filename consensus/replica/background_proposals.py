"""Helpers for proposing the daemon's own background commands to Raft.

No user is waiting for these commands, so failures are logged instead of raised.
"""

from collections.abc import Iterable

import structlog
import trio
from msgspec import Struct

from consensus.commands import AnyCommand
from consensus.log.errors import ConsensusError
from consensus.outcomes import AnyOutcome, Refusal
from consensus.replica.proposer import Proposer

log = structlog.get_logger()

RETRY_S = 1.0
"""Delay between retries. Each attempt has already waited several seconds for a leader."""


class ProposalAttempt(Struct, frozen=True):
    """The result of one proposal.

    Attributes:
        outcome: the command's outcome, or None if no response came. The command may then be applied later, or never.
        problem: a human-readable reason why the command was refused or got no response; "" if it was accepted.
    """

    outcome: AnyOutcome | None
    problem: str = ""

    @property
    def is_answered(self) -> bool:
        return self.outcome is not None

    @property
    def is_refused(self) -> bool:
        return isinstance(self.outcome, Refusal)

    @property
    def is_accepted(self) -> bool:
        """Whether the command is known to have had its effect."""
        return self.is_answered and not self.is_refused


async def try_propose(proposer: Proposer, command: AnyCommand) -> ProposalAttempt:
    """Propose a command once, and return the result instead of raising consensus errors."""
    try:
        outcome = (await proposer.propose(command)).outcome
    except ConsensusError as error:
        log.info("command_not_answered", command=type(command).__name__, reason=str(error))
        return ProposalAttempt(None, str(error))
    if isinstance(outcome, Refusal):
        log.info("command_refused", command=type(command).__name__, reason=outcome.message)
        return ProposalAttempt(outcome, outcome.message)
    return ProposalAttempt(outcome)


async def try_propose_all(proposer: Proposer, commands: Iterable[AnyCommand]) -> bool:
    """Propose commands in order, and return whether all were accepted.

    A refused command does not stop the others. If a command gets no response, the rest are skipped, because each would
    wait for a leader again.
    """
    are_accepted = True
    for command in commands:
        attempt = await try_propose(proposer, command)
        if not attempt.is_answered:
            return False
        are_accepted = are_accepted and attempt.is_accepted
    return are_accepted


async def retry_until_committed(proposer: Proposer, command: AnyCommand) -> AnyOutcome:
    """Retry a command until it is committed, and return its outcome. The command must be idempotent."""
    while (outcome := (await try_propose(proposer, command)).outcome) is None:  # noqa: ASYNC110
        await trio.sleep(RETRY_S)
    return outcome
