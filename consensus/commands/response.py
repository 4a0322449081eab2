"""Raft commands that store the responses to API requests with an Idempotency-Key."""

from consensus.commands.base import Command
from consensus.model.request_origin import StoredResponse


class ClaimRequest(Command, frozen=True):
    """Reserve an idempotency key.

    `row` is either a claim, which marks a request in progress, or the response of a request that needed no command.

    Rejected if the key already has a row, unless that row is the one given in `abandoned`. A response is also rejected
    if a command was committed with the key.
    """

    row: StoredResponse
    abandoned: StoredResponse | None = None


class StoreResponses(Command, frozen=True):
    """Store responses, and delete the `released` claims of failed requests. The first response for a key wins."""

    responses: tuple[StoredResponse, ...] = ()
    released: tuple[StoredResponse, ...] = ()
