"""Keeps the cluster state from before and after each idempotent API command, until its response is stored.

If a node dies between the commit and its response, any other node can rebuild the response from these states when the
client retries. They are kept only in memory, and share their unchanged rows with the current state. A restarted node
recreates them by replaying its log.
"""

from msgspec import Struct

from consensus.apply.draft import Draft
from consensus.commands import StoreResponses
from consensus.log.entry import Entry
from consensus.model.request_origin import scope_idempotency_key
from consensus.store.state import State

MAX_KEPT = 512
KEPT_S = 900.0


class StateTransition(Struct, frozen=True):
    before: State
    after: State
    time_s: float


class ResponseRecoveryStates:
    """The states before and after each API command whose response is not stored yet, by user and idempotency key.

    An entry is normally dropped within a second, when its response is stored.
    """

    def __init__(self) -> None:
        self._kept: dict[str, StateTransition] = {}

    def find_transition(self, key: str) -> StateTransition | None:
        return self._kept.get(key)

    def record_applied_entry(self, entry: Entry, draft: Draft) -> None:
        """Record the state transition of an applied entry, and evict old transitions.

        If the entry stores API responses instead, drop the transitions that belong to those responses.
        """
        kept, origin = self._kept, entry.origin
        if origin is not None and origin.once is not None and origin.once.context:
            key = scope_idempotency_key(origin.user_id, origin.once.key)
            if ("once", key) in draft.written:
                kept[key] = StateTransition(draft.before, draft.state, entry.time_s)
        elif isinstance(entry.command, StoreResponses):
            for row in entry.command.responses:
                kept.pop(row.key, None)
        while kept and (len(kept) > MAX_KEPT or abs(entry.time_s - next(iter(kept.values())).time_s) > KEPT_S):
            del kept[next(iter(kept))]
