"""Lets the leader skip the read barrier before a write, because the write's own commit proves its leadership.

This saves a round of heartbeats. An entry that a leader appends to its own log commits only if no successor has
committed anything before it. The leader therefore runs the handler immediately, and proposes the command only in the
Raft term in which the request arrived. Any other result, such as an error or "nothing changed", still needs the round
of heartbeats before it is sent. If the term has ended, the request has had no effect, and the dispatcher restarts it on
confirmed state.
"""

from typing import Any

from api.deps import Deps
from api.http.errors import Unavailable
from api.resources.route import Route
from api.resources.route_side_effects import RouteSideEffects, classify_effects
from api.state_catch_up import StateCatchUp
from consensus.apply.request_checks import OVERTAKEN
from consensus.commands import AnyCommand
from consensus.log.feature_levels import PREMISES
from consensus.model.request_origin import Origin
from consensus.replica.proposer import CommittedCommand


class LeaderTermGuard:
    """Ties one request to the Raft term in which it arrived at this node, the leader."""

    def __init__(self, deps: Deps, catch_up: StateCatchUp) -> None:
        self._deps, self._catch_up = deps, catch_up
        self._term = deps.cluster.term
        self._stands: bool | None = None

    @classmethod
    def create_if_applicable(cls, deps: Deps, catch_up: StateCatchUp, route: Route[Any]) -> LeaderTermGuard | None:
        """Return a `LeaderTermGuard` for the request.

        Returns None if the state must be confirmed before the handler runs.
        """
        cluster = deps.cluster
        # A sole voter confirms its state without messages. A leader that may be isolated could only respond with 504.
        if len(cluster.voters) < 2 or catch_up.may_lag or not catch_up.was_leader_just_confirmed:
            return None
        is_one_command = route.replicated and classify_effects(route) is RouteSideEffects.LOG
        return cls(deps, catch_up) if is_one_command and deps.replica.state.feature_level >= PREMISES else None

    def _still_leads(self) -> bool:
        cluster = self._deps.cluster
        return cluster.term == self._term and cluster.leader_id == cluster.node_id

    async def is_result_valid(self) -> bool:
        """Return whether the request's result is valid and may be sent. If not, the request has had no effect."""
        if self._stands is None:
            self._stands = (
                self._still_leads() and await self._catch_up.try_confirm_with_leader() and self._still_leads()
            )
        return self._stands

    async def require_valid_result(self) -> None:
        """Raise `Unavailable` unless the result is valid according to `is_result_valid`."""
        if not await self.is_result_valid():
            raise Unavailable("the leader has changed; nothing was done")

    async def propose(self, command: AnyCommand, origin: Origin) -> CommittedCommand:
        """Propose the request's command. Raises `Unavailable` if the term has ended, and the proposer's errors."""
        proposer, timeout_s = self._deps.proposer, self._deps.settings.propose_timeout_s
        if self._stands is not None:
            await self.require_valid_result()
            return await proposer.propose(command, timeout_s=timeout_s, origin=origin)
        # If the outcome stays unknown, the request must not be restarted.
        self._stands = True
        committed = await proposer.propose(command, timeout_s=timeout_s, origin=origin, still_leads=self._still_leads)
        if committed.state is None or committed.outcome == OVERTAKEN:
            self._stands = None
            await self.require_valid_result()
        else:
            self._catch_up.record_leader_confirmation()
        return committed
