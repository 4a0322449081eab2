"""A real Traefik on loopback, whose Docker provider reads containers from a stand-in of Docker's API."""

import json
import os
import shutil
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

VARIABLE = "HIVEMIND_TEST_TRAEFIK"


def why_no_traefik() -> str | None:
    """The reason why tests with Traefik cannot run here; None if they can."""
    if shutil.which(os.environ.get(VARIABLE, "")):
        return None
    return f"no Traefik ({VARIABLE} is not set; `scripts/test --soak` installs it where micromamba is)"


class QuietHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def answer(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(status)
        for name, value in {**headers, "Content-Length": len(body)}.items():
            self.send_header(name, str(value))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


class _Server(ThreadingHTTPServer):
    request_queue_size = 256

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Proxies are killed with their connections open."""


@contextmanager
def serving(handler: type[QuietHandler], address: str = "127.0.0.1", port: int = 0) -> Iterator[int]:
    """Yield the port of a server in a thread."""
    with _Server((address, port), handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


def container(name: str, labels: Mapping[str, str], address: str, port: int) -> dict[str, Any]:
    """A running container of the compose project `s`, as Docker describes it."""
    own = {"com.docker.compose.project": "s", "com.docker.compose.service": name}
    return {
        "Id": name,
        "Name": f"/s-{name}-1",
        "State": {"Running": True, "Status": "running"},
        "Config": {"Labels": {**own, **labels}},
        "HostConfig": {"NetworkMode": "s_default"},
        "NetworkSettings": {"Ports": {f"{port}/tcp": None}, "Networks": {"s_default": {"IPAddress": address}}},
    }


@contextmanager
def docker_api(containers: Sequence[Mapping[str, Any]]) -> Iterator[list[str]]:
    """Yield the flags with which Traefik reads `containers`, and contacts no other server."""
    by_id = {each["Id"]: each for each in containers}

    class Api(QuietHandler):
        def do_GET(self) -> None:
            found: object
            match self.path.partition("?")[0].split("/")[-2:]:
                case ["containers", "json"]:
                    found = [{"Id": name} for name in by_id]
                case [name, "json"]:
                    found = by_id[name]
                case _:
                    found = {"Version": "27.0.0", "ApiVersion": "1.44"}
            self.answer(200, json.dumps(found).encode(), **{"Content-Type": "application/json"})

        def do_HEAD(self) -> None:
            self.answer(200, b"", **{"Api-Version": "1.44"})

    with serving(Api) as port:
        yield [
            f"--providers.docker.endpoint=tcp://127.0.0.1:{port}",
            "--providers.docker.watch=false",
            "--providers.providersthrottleduration=1ms",
            "--global.checknewversion=false",
            "--global.sendanonymoususage=false",
        ]
