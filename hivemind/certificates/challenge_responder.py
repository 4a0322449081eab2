"""A loopback HTTP server that responds to ACME HTTP-01 challenges forwarded by the proxy.

It is used when the API cannot serve them, because the API requires client certificates.
"""

import socket
from functools import partial

import trio

from consensus.replica.acme_challenges import AcmeChallengeResponder
from runtime.registry.http import serve_connection
from runtime.registry.messages import RegistryRequest, RegistryResponse


class ChallengeResponder:
    """Serves ACME HTTP-01 challenges on its own port.

    The port is bound at construction, so that the proxy's configuration can refer to `url` from the start.
    """

    def __init__(self, challenges: AcmeChallengeResponder, host: str) -> None:
        self._challenges = challenges
        self._socket = socket.create_server((host, 0))
        self.url = f"http://{host}:{self._socket.getsockname()[1]}"

    async def run(self) -> None:
        """Run until cancelled. The port stays open for the next run."""
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(self._socket.dup()))
        await trio.serve_listeners(partial(serve_connection, handler=self._respond), [listener])

    def close(self) -> None:
        """Close the port, after the last run."""
        self._socket.close()

    async def _respond(self, request: RegistryRequest) -> RegistryResponse:
        text = await self._challenges.find_response(request.path) if request.method == "GET" else None
        body = (text or "").encode()
        headers = {"Content-Type": "application/octet-stream", "Content-Length": str(len(body))}
        return RegistryResponse(status=404 if text is None else 200, headers=headers, body=body)
