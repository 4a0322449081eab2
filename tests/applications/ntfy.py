"""ntfy: long-lived streams, and messages in SQLite."""

import json

import trio
from trio_websocket import wrap_client_stream

from tests.applications.application import Application
from tests.applications.visitor import WAIT_S


class Ntfy(Application):
    name, images, port = "ntfy", ("ntfy:latest",), 80

    def set_up(self) -> None:
        # Longer than a route's default timeout, and shorter than ntfy's keepalive interval.
        trio.run(self._receive_after, 75)

    def run_journey(self) -> None:
        trio.run(self._receive_after, 0)

    def store(self, key: str) -> None:
        self.visitor.post("/topic", content=key).raise_for_status()

    def read_keys(self) -> list[str]:
        lines = self.visitor.get("/topic/json?poll=1").raise_for_status().text.splitlines()
        return [json.loads(line)["message"] for line in lines]

    async def _receive_after(self, idle_s: float) -> None:
        """Subscribe over HTTP and WebSocket, and expect a message on both after they were idle."""
        visitor = self.visitor
        with visitor.stream("GET", "/topic/json") as response, trio.fail_after(WAIT_S):
            lines = response.raise_for_status().iter_lines()
            connection = await trio.open_tcp_stream(visitor.address, 443)
            stream = trio.SSLStream(connection, visitor.tls, server_hostname=visitor.domain, https_compatible=True)
            async with stream, trio.open_nursery() as nursery:
                socket = await wrap_client_stream(nursery, stream, visitor.domain, "/topic/ws")
                assert json.loads(next(lines))["event"] == json.loads(await socket.get_message())["event"] == "open"
                await trio.sleep(idle_s)
                key = self.write()
                assert json.loads(next(lines))["message"] == json.loads(await socket.get_message())["message"] == key
                nursery.cancel_scope.cancel()
