"""The state of one handler run for an API request that has an Idempotency-Key."""

from msgspec import Struct

from consensus.model.request_origin import OnceRecord
from consensus.replica.pending_responses import StateTransition
from consensus.store.state import State


class IdempotentAttempt(Struct):
    """The state shared by the calls of one handler run.

    Attributes:
        context: the encrypted `IdempotentRequestRecord` to store in the Raft log entry. It differs between attempts.
        committed: set if the request's command is already committed, so that this run only rebuilds the response and
            proposes nothing.
        transition: the cluster states before and after that command, if this node has them.
        is_past_commit: whether such a rebuilding run has reached the point where it would propose its command.
        is_final: False if the response must not be stored, because a retry may get further.
    """

    context: bytes
    committed: OnceRecord | None = None
    transition: StateTransition | None = None
    is_past_commit: bool = False
    is_final: bool = True

    @property
    def historical_state(self) -> State | None:
        """The historical cluster state that the handler sees instead of the current one, or None."""
        if self.transition is None:
            return None
        return self.transition.after if self.is_past_commit else self.transition.before
