"""One run of the handler of a request with an Idempotency-Key."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.origin import OnceRecord
from consensus.replica.unanswered import Transition
from consensus.store.state import State


class Attempt(Struct):
    """What the calls of one run share.

    Attributes:
        context: the sealed `RequestContext` for the log entry. It differs between attempts.
        committed: set if the run only rebuilds the response to this command. It then proposes nothing.
        transition: the states around that command, if this node has them.
        is_past_commit: whether such a run has reached its command.
        is_final: False if the response must not be stored, because a retry may get further.
    """

    context: bytes
    committed: OnceRecord | None = None
    transition: Transition | None = None
    is_past_commit: bool = False
    is_final: bool = True

    @property
    def state(self) -> State | None:
        """The state that the handler sees instead of the current one."""
        if self.transition is None:
            return None
        return self.transition.after if self.is_past_commit else self.transition.before
