"""Lets the leader confirm a write's state by the write's own commit, which saves a round of heartbeats.

An entry that a leader appends to its own log commits only if no successor has committed anything before it. So the
leader decides at once, and proposes the command only in the term in which the request arrived. Any other result, such
as an error or "nothing changed", needs the round of heartbeats before it is sent. If the term has ended, nothing has
happened, and the dispatcher starts the request again on confirmed state.
"""

from __future__ import annotations

from typing import Any

from api.catch_up import CatchUp
from api.deps import Deps
from api.http.errors import Unavailable
from api.resources.effects import Effects, classify_effects
from api.resources.route import Route
from consensus.apply.origin import OVERTAKEN
from consensus.commands import AnyCommand
from consensus.log.features import PREMISES
from consensus.model.origin import Origin
from consensus.replica.proposer import Committed


class OwnTerm:
    """The term in which this node led when one request arrived."""

    def __init__(self, deps: Deps, catch_up: CatchUp) -> None:
        self._deps, self._catch_up = deps, catch_up
        self._term = deps.cluster.term
        self._stands: bool | None = None

    @classmethod
    def begin(cls, deps: Deps, catch_up: CatchUp, route: Route[Any]) -> OwnTerm | None:
        """Return None if the request must be confirmed first."""
        cluster = deps.cluster
        # A sole voter confirms without messages. A leader that may be isolated could only respond with 504.
        if len(cluster.voters) < 2 or catch_up.may_lag or not catch_up.was_just_confirmed:
            return None
        is_one_command = route.replicated and classify_effects(route) is Effects.LOG
        return cls(deps, catch_up) if is_one_command and deps.replica.state.feature_level >= PREMISES else None

    def _still_leads(self) -> bool:
        cluster = self._deps.cluster
        return cluster.term == self._term and cluster.leader_id == cluster.node_id

    async def stands(self) -> bool:
        """Return whether the request's result may be sent. If not, the request has had no effect."""
        if self._stands is None:
            self._stands = self._still_leads() and await self._catch_up.try_confirm() and self._still_leads()
        return self._stands

    async def confirm(self) -> None:
        """Raise Unavailable unless the result `stands`."""
        if not await self.stands():
            raise Unavailable("the leader has changed; nothing was done")

    async def propose(self, command: AnyCommand, origin: Origin) -> Committed:
        """Propose the request's command. Raises Unavailable, and the proposer's errors."""
        proposer, timeout_s = self._deps.proposer, self._deps.settings.propose_timeout_s
        if self._stands is not None:
            await self.confirm()
            return await proposer.propose(command, timeout_s=timeout_s, origin=origin)
        # If the outcome stays unknown, the request must not start again.
        self._stands = True
        committed = await proposer.propose(command, timeout_s=timeout_s, origin=origin, still_leads=self._still_leads)
        if committed.state is None or committed.outcome == OVERTAKEN:
            self._stands = None
            await self.confirm()
        else:
            self._catch_up.note_confirmation()
        return committed
