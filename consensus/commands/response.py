"""The stored responses of requests with an Idempotency-Key."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.origin import StoredResponse


class ClaimRequest(Command, frozen=True):
    """Takes a key: with a claim, or with the response of a request that needed no command.

    Refused if the key has a row other than `abandoned`. A response is also refused if the key has had a command.
    """

    row: StoredResponse
    abandoned: StoredResponse | None = None


class StoreResponses(Command, frozen=True):
    """Stores responses, of which the first for a key wins, and deletes the `released` claims of failed requests."""

    responses: tuple[StoredResponse, ...] = ()
    released: tuple[StoredResponse, ...] = ()
