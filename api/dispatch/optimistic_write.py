"""Optimistic concurrency for API writes: ties a write to the rows that its handler read.

Other writes can commit between a handler's read and its commit. Most commands are unaffected, because the state machine
evaluates them when it applies them. A handler that derives its command from a row declares that row as a premise
(`Call.require_row_unchanged`). If a premise has changed, the command has no effect, and
`conflict_retry.run_with_conflict_retry` runs the handler again. The response describes the state right after the
commit.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec import Struct
from msgspec.structs import replace

from api.http.errors import Overtaken
from consensus.apply.request_checks import OVERTAKEN, make_row_precondition, preconditions_hold
from consensus.log.feature_levels import PREMISES
from consensus.model.request_origin import Guard, Origin
from consensus.outcomes import Refusal
from consensus.replica.proposer import CommittedCommand
from consensus.store.state import State


class OptimisticWrite(Struct):
    """The premises and result of one run of a handler that commits at most once.

    The operations of an atomic batch share one instance.

    Attributes:
        premises: the rows that must be unchanged at commit time, by table and key.
        batch_base: the state from which the operations of an atomic batch are being prepared.
        after: the state right after the commit.
    """

    premises: dict[tuple[str, str], Guard] = {}
    batch_base: State | None = None
    after: State | None = None

    @contextmanager
    def use_batch_base(self, base: State) -> Iterator[None]:
        self.batch_base = base
        try:
            yield
        finally:
            self.batch_base = None

    def add_row_precondition(self, state: State, table: str, key: str) -> None:
        """Record the row's version in `state` as a premise, unless the handler has read it before."""
        if (table, key) not in self.premises:
            self.premises[table, key] = make_row_precondition(state, table, key)

    def attach_preconditions(self, origin: Origin, feature_level: int) -> Origin:
        """Return `origin` with the premises (the rows that must be unchanged) attached.

        Below feature level 8, a log entry can carry only one premise, and that row must exist.
        """
        if not self.premises:
            return origin
        if feature_level >= PREMISES:
            return replace(origin, premises=tuple(self.premises.values()))
        first = next((each for each in self.premises.values() if each.digest), None)
        return replace(origin, guard=origin.guard or first)

    def record_commit_result(self, committed: CommittedCommand) -> None:
        """Record the result of the proposal. Raises `Overtaken` if it was rejected and a premise had changed."""
        premises = self.premises.values()
        if not isinstance(committed.outcome, Refusal):
            self.after, self.premises = committed.state, {}
        elif committed.outcome == OVERTAKEN or (
            committed.state is not None and not preconditions_hold(committed.state, premises)
        ):
            raise Overtaken(OVERTAKEN.message)
