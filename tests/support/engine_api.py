"""A minimal client for a Docker engine that uses only the standard library.

Tests use it to load images and to remove leftover containers, independently of the product's engine client.
"""

import http.client
import json
import socket
import time
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

NOT_UP = (OSError, http.client.HTTPException)


class EngineRefused(RuntimeError):
    """The engine answered a request with a status of 400 or more."""

    def __init__(self, request: str, status: int, answer: bytes) -> None:
        super().__init__(f"{request}: {status} {answer[:300]!r}")
        self.status = status


class EngineApi:
    """Opens a connection for each request to `docker_host`, which is unix:///path or tcp://host:port."""

    def __init__(self, docker_host: str, *, timeout_s: float = 60.0) -> None:
        self.docker_host = docker_host
        self._timeout_s = timeout_s

    def request(
        self, method: str, path: str, body: object = None, *, timeout_s: float | None = None
    ) -> tuple[int, bytes]:
        """Send one request. `body` is bytes (a tar archive), or is sent as JSON. Raises the errors of NOT_UP."""
        data = body if isinstance(body, bytes) else None if body is None else json.dumps(body).encode()
        content_type = "application/x-tar" if isinstance(body, bytes) else "application/json"
        connection = self.connect(timeout_s or self._timeout_s)
        try:
            connection.request(method, path, data, {"Content-Type": content_type})
            answer = connection.getresponse()
            return answer.status, answer.read()
        finally:
            connection.close()

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Like `request`, but return the decoded JSON. Raises EngineRefused."""
        status, answer = self.request(method, path, body)
        if status >= 400:
            raise EngineRefused(f"{method} {path}", status, answer)
        return json.loads(answer) if answer[:1] in (b"{", b"[") else answer

    def answers(self, timeout_s: float = 3.0) -> bool:
        """Whether the engine responds to /_ping."""
        try:
            return self.request("GET", "/_ping", timeout_s=timeout_s)[0] == 200
        except NOT_UP:
            return False

    def has_image(self, tag: str) -> bool:
        return self.request("GET", f"/images/{quote(tag, safe='')}/json")[0] == 200

    def load_image(self, archive: bytes) -> None:
        self.call("POST", "/images/load?quiet=1", archive)

    def containers(self, labels: dict[str, str], *, stopped: bool = True) -> list[str]:
        """The ids of the containers that have all `labels`."""
        filters = json.dumps({"label": [f"{key}={value}" for key, value in labels.items()]})
        every = "true" if stopped else "false"
        items = self.call("GET", f"/containers/json?all={every}&filters={quote(filters)}")
        return [container["Id"] for container in items]

    def remove_containers(self, labels: dict[str, str]) -> int:
        """Remove all containers that have all `labels`, running or not, and return their number."""
        removed: set[str] = set()
        deadline_s = time.monotonic() + self._timeout_s
        # The engine may still be creating or removing some of them for a daemon that has just ended.
        while container_ids := self.containers(labels):
            removed.update(container_ids)
            for container_id in container_ids:
                status, answer = self.request("DELETE", f"/containers/{container_id}?force=true&v=true")
                if status >= 400 and (status not in (404, 409) or time.monotonic() > deadline_s):
                    raise EngineRefused(f"DELETE /containers/{container_id}", status, answer)
            time.sleep(0.02)
        return len(removed)

    def volumes(self, labels: dict[str, str]) -> list[str]:
        """The names of the volumes that have all `labels`."""
        filters = json.dumps({"label": [f"{key}={value}" for key, value in labels.items()]})
        return [volume["Name"] for volume in self.call("GET", f"/volumes?filters={quote(filters)}")["Volumes"] or ()]

    def remove_volumes(self, labels: dict[str, str]) -> None:
        """Remove all volumes that have all `labels`."""
        for name in self.volumes(labels):
            status, answer = self.request("DELETE", f"/volumes/{quote(name, safe='')}")
            if status >= 400 and status != 404:
                raise EngineRefused(f"DELETE /volumes/{name}", status, answer)

    def connect(self, timeout_s: float | None) -> http.client.HTTPConnection:
        """A new connection for streams. It connects at its first request."""
        url = urlsplit(self.docker_host)
        match url.scheme:
            case "unix":
                return _UnixConnection(url.path, timeout_s)
            case "tcp":
                return http.client.HTTPConnection(url.netloc, timeout=timeout_s)
            case _:
                raise ValueError(f"not unix:///… or tcp://…: {self.docker_host!r}")


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: str, timeout_s: float | None) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = Path(path)

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self._path))
