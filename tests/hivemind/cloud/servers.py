"""Servers of providers that answer without a socket, and record the requests."""

import json
import random
import re
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Any

import httpx2

from hivemind.cloud.driver import InstanceRequest
from hivemind.cloud.http_client import Authorise, ProviderErrorResponse, ProviderHttpClient

OPERATION = "5b1f0e6c-2a7d-4932-8b1f-0e6c2a7d4932"
URL = "http://cloud.test"
Answer = httpx2.Response | Mapping[str, Any]
Handler = Callable[[httpx2.Request, re.Match[str]], Answer]


class Server:
    """`routes`: ``METHOD /path``, a regular expression → the function that answers with JSON.

    `next`: answers that are given instead, in order.
    """

    def __init__(self, routes: Mapping[str, Handler]) -> None:
        self.routes = routes
        self.asked: list[tuple[str, Any]] = []
        self.next: list[httpx2.Response | Exception] = []

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        name = f"{request.method} {request.url.path}"
        is_json = request.headers.get("content-type") == "application/json"
        self.asked.append((name, json.loads(request.content) if is_json else dict(request.url.params)))
        if self.next:
            answer = self.next.pop(0)
            if isinstance(answer, Exception):
                raise answer
            return answer
        for pattern, handler in self.routes.items():
            if match := re.fullmatch(pattern, name):
                content = handler(request, match)
                return content if isinstance(content, httpx2.Response) else httpx2.Response(200, json=content)
        return httpx2.Response(404, json={"error": {"message": f"no {name}", "code": "not_found"}, "message": "none"})

    @asynccontextmanager
    async def api(
        self, fault: Callable[[httpx2.Response], ProviderErrorResponse], authorise: Authorise | None = None
    ) -> AsyncIterator[ProviderHttpClient]:
        async def nothing(request: httpx2.Request) -> None:
            pass

        async with httpx2.AsyncClient(transport=httpx2.MockTransport(self)) as client:
            yield ProviderHttpClient("Cloud", client, authorise or nothing, fault, rng=random.Random(1))


@contextmanager
def served(server: Server, host: str) -> Iterator[str]:
    """The URL of `server` at a socket of this machine."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def _respond(self) -> None:
            content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            answer = server(httpx2.Request(self.command, URL + self.path, headers=dict(self.headers), content=content))
            self.send_response(answer.status_code)
            self.send_header("Content-Length", str(len(answer.content)))
            self.end_headers()
            self.wfile.write(answer.content)

        do_GET = do_PUT = do_POST = do_DELETE = _respond

        def log_message(self, *arguments: Any) -> None:
            pass

    with ThreadingHTTPServer((host, 0), Handler) as listener:
        thread = Thread(target=listener.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        try:
            yield f"http://{host}:{listener.server_port}"
        finally:
            listener.shutdown()
            thread.join()


def make_instance_request(**more: Any) -> InstanceRequest:
    fields = {"name": "m1", "cluster": "c1", "operation": OPERATION, "instance_type": "small", **more}
    return InstanceRequest(**{"user_data": "#cloud-config\n", "script": "#!/bin/sh\n", **fields})
