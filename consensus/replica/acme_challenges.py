"""Serves ACME HTTP-01 challenge responses for certificate orders from this node's replicated state."""

import re

import trio

from consensus.model.certificate import Certificate
from consensus.replica.state_machine import StateMachine
from consensus.store.persistent_map import Map

PREFIX = "/.well-known/acme-challenge/"
WAIT_S = 5.0
MAX_WAITING = 200
"""Maximum number of requests waiting for an unknown token, since the endpoint is unauthenticated.

Further requests for unknown tokens fail immediately.
"""
_TOKEN = re.compile(r"[A-Za-z0-9_-]{1,256}")


class AcmeChallengeResponder:
    """Looks up challenge responses, waiting briefly for unknown tokens in case the order is still replicating."""

    def __init__(self, fsm: StateMachine) -> None:
        self._fsm = fsm
        self._certificates: Map[str, Certificate] = Map()
        self._answers: dict[str, str] = {}
        self._waiting = 0

    async def find_response(self, path: str) -> str | None:
        """Return the challenge response for `path`, which starts with `PREFIX`, or None for an unknown token."""
        token = path.removeprefix(PREFIX)
        if not _TOKEN.fullmatch(token):
            return None
        found = self._get_responses_by_token().get(token)
        if found is not None or self._waiting >= MAX_WAITING:
            return found
        self._waiting += 1
        try:
            with trio.move_on_after(WAIT_S):
                while (found := self._get_responses_by_token().get(token)) is None:
                    await self._fsm.watch.wait_past_index(self._fsm.watch.index)
        finally:
            self._waiting -= 1
        return found

    def _get_responses_by_token(self) -> dict[str, str]:
        """Return the challenge responses of all pending certificate orders, by token."""
        certificates = self._fsm.state.certificates
        if certificates is not self._certificates:
            orders = (row.order for row in certificates.values() if row.order is not None)
            self._answers = {token: text for order in orders for token, text in order.answers.items()}
            self._certificates = certificates
        return self._answers
