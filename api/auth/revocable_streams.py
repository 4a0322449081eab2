"""Aborts streaming uploads and downloads when their credentials are revoked.

The expiry of a token or key does not abort them, because the backup of a large volume may take hours.
"""

from collections.abc import AsyncIterator
from types import TracebackType

from api.auth.identity import Identity
from api.http.errors import AuthenticationFailed
from api.http.responses import StreamedBody
from consensus.replica.state_machine import StateMachine


class RevocableChunks(AsyncIterator[bytes]):
    """Forwards the chunks of `pieces`, and raises AuthenticationFailed once the credentials are revoked."""

    def __init__(self, pieces: AsyncIterator[bytes], identity: Identity, replica: StateMachine) -> None:
        self._pieces = pieces
        self._identity = identity
        self._replica = replica

    async def __anext__(self) -> bytes:
        piece = await anext(self._pieces)
        if self._identity.is_revoked(self._replica.state):
            raise AuthenticationFailed("the credentials of this request were revoked meanwhile")
        return piece


class RevocableBody:
    """Wraps a streamed response body in `RevocableChunks`."""

    def __init__(self, body: StreamedBody, identity: Identity, replica: StateMachine) -> None:
        self._body = body
        self._identity = identity
        self._replica = replica

    async def __aenter__(self) -> RevocableChunks:
        return RevocableChunks(await self._body.__aenter__(), self._identity, self._replica)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._body.__aexit__(kind, error, trace)
