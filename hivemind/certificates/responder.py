"""Answers ACME servers on loopback, where the proxy finds it, if the API wants certificates of its clients."""

from __future__ import annotations

import socket
from functools import partial

import trio

from consensus.replica.challenges import Challenges
from runtime.registry.http import serve_connection
from runtime.registry.messages import RegistryAnswer, RegistryRequest


class ChallengeResponder:
    """Has a port of its own from the beginning, so that the proxy's configuration can name its `url`."""

    def __init__(self, challenges: Challenges, host: str) -> None:
        self._challenges = challenges
        self._socket = socket.create_server((host, 0))
        self.url = f"http://{host}:{self._socket.getsockname()[1]}"

    async def run(self) -> None:
        """Run until cancelled. The port stays open for the next run."""
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(self._socket.dup()))
        await trio.serve_listeners(partial(serve_connection, handler=self._answer), [listener])

    def close(self) -> None:
        """Close the port, after the last run."""
        self._socket.close()

    async def _answer(self, request: RegistryRequest) -> RegistryAnswer:
        text = await self._challenges.find_response(request.path) if request.method == "GET" else None
        body = (text or "").encode()
        headers = {"Content-Type": "application/octet-stream", "Content-Length": str(len(body))}
        return RegistryAnswer(status=404 if text is None else 200, headers=headers, body=body)
