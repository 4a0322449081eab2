"""An image registry on loopback (OCI distribution specification), from which engines pull by plain HTTP.

    with Registry() as registry:
        digest = registry.push("web:1", VERSION="1")
        docker pull {registry.host}/web:1

Each image is busybox with its own environment variables, in an index of several architectures.
"""

import base64
import gzip
import hashlib
import json
import threading
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import TracebackType
from typing import Any, Self

from tests.support.images import busybox_config, busybox_layer

_OCI = "application/vnd.oci.image"
_TITLE = "org.opencontainers.image.title"
_DOCKER = "application/vnd.docker"
_INDEX = f"{_DOCKER}.distribution.manifest.list.v2+json"
_MANIFEST = f"{_DOCKER}.distribution.manifest.v2+json"
_CONFIG = f"{_DOCKER}.container.image.v1+json"
_LAYER = f"{_DOCKER}.image.rootfs.diff.tar.gzip"


def digest_of(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


class Registry:
    """A context manager that serves images. With `credentials`, a name and a password, clients must authenticate.

    `asked` records the requests for manifests, such as ``HEAD web:1``. While `silent` is set, they get no response.
    """

    def __init__(self, *, credentials: tuple[str, str] | None = None, port: int = 0) -> None:
        self.port = port
        self.asked: list[str] = []
        self.silent = threading.Event()
        self.error: tuple[int, str, str] | None = None
        """The status, code and message with which all requests for images fail."""
        self._closing = threading.Event()
        self._credentials = credentials
        self._blobs: dict[str, tuple[str, bytes]] = {}
        self._tags: dict[str, str] = {}
        self._server = _Server(self)
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05})
        self.host = f"127.0.0.1:{self._server.server_address[1]}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop the server. Further calls have no effect."""
        self._closing.set()
        if self._thread.is_alive():
            self._server.shutdown()
            self._thread.join()
        self._server.server_close()

    def push(
        self,
        name: str,
        *,
        architectures: Sequence[str] = ("amd64", "arm64"),
        layer: bytes | None = None,
        command: Sequence[str] = ("/bin/sh",),
        rebuilt: Sequence[str] = (),
        **env: str,
    ) -> str:
        """Create an image with the variables `env` and the tag `name` (``web:1``). Returns the digest of its index.

        `layer`: its files, by default busybox. `command`: what its containers run. `rebuilt`: the architectures whose
        images differ from those of the same call without it.
        """
        layer = layer or busybox_layer()
        packed = self._put(_LAYER, gzip.compress(layer, 1, mtime=0))
        manifests = [
            {
                **self._manifest(architecture, env | extra, layer, packed, command),
                "platform": {"architecture": architecture, "os": "linux"},
            }
            for architecture in architectures
            for extra in [{"REBUILT": "1"} if architecture in rebuilt else {}]
        ]
        index = {"schemaVersion": 2, "mediaType": _INDEX, "manifests": manifests}
        self._tags[name] = self._put(_INDEX, json.dumps(index).encode())["digest"]
        return self._tags[name]

    def drop(self, digest: str) -> None:
        """Delete a manifest, as the cleanup of a registry does when no tag names it any more."""
        del self._blobs[digest]

    def push_artifact(self, name: str, media_type: str, content: bytes, *, title: str) -> None:
        """Create an OCI artifact with the tag `name` and one file, which is called `title`."""
        config = self._put(f"{_OCI}.config.v1+json", b"{}")
        kind = f"{_OCI}.manifest.v1+json"
        manifest = {
            "schemaVersion": 2,
            "mediaType": kind,
            "config": config,
            "layers": [{**self._put(media_type, content), "annotations": {_TITLE: title}}],
        }
        self._tags[name] = self._put(kind, json.dumps(manifest).encode())["digest"]

    def _manifest(
        self, architecture: str, env: dict[str, str], layer: bytes, packed: dict[str, Any], command: Sequence[str]
    ) -> dict[str, Any]:
        config = self._put(_CONFIG, busybox_config(layer, command=command, architecture=architecture, env=env))
        manifest = {"schemaVersion": 2, "mediaType": _MANIFEST, "config": config, "layers": [packed]}
        return self._put(_MANIFEST, json.dumps(manifest).encode())

    def _put(self, media_type: str, content: bytes) -> dict[str, Any]:
        digest = digest_of(content)
        self._blobs[digest] = (media_type, content)
        return {"mediaType": media_type, "size": len(content), "digest": digest}

    def admits(self, authorization: str | None) -> bool:
        if self._credentials is None:
            return True
        wanted = base64.b64encode(":".join(self._credentials).encode()).decode()
        return authorization == f"Basic {wanted}"

    def find(self, method: str, path: str) -> tuple[str, bytes] | None:
        """The media type and content at ``/v2/NAME/manifests/REFERENCE``, ``/v2/NAME/blobs/DIGEST`` or
        ``/v2/NAME/tags/list``."""
        name, _, reference = path.partition("?")[0].removeprefix("/v2/").rpartition("/")
        name, _, kind = name.rpartition("/")
        if kind == "tags":
            tags = [tag for known, _, tag in (each.partition(":") for each in self._tags) if known == name]
            return ("application/json", json.dumps({"name": name, "tags": tags}).encode()) if tags else None
        if kind == "manifests":
            named = f"{name}@{reference}" if ":" in reference else f"{name}:{reference}"
            self.asked.append(f"{method} {named}")
            if self.silent.is_set():
                self._closing.wait()
            return self._blobs.get(self._tags.get(named, reference))
        return self._blobs.get(reference) if kind == "blobs" else None


class _Server(ThreadingHTTPServer):
    daemon_threads = True

    def __init__(self, registry: Registry) -> None:
        super().__init__(("127.0.0.1", registry.port), _Handler)
        self.registry = registry


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    # Engines try TLS first, and recognise plain HTTP by the status line of the error response.
    default_request_version = "HTTP/1.1"
    server: _Server

    def do_GET(self) -> None:
        self._respond()

    def do_HEAD(self) -> None:
        self._respond()

    def _respond(self) -> None:
        registry = self.server.registry
        if not registry.admits(self.headers.get("Authorization")):
            self._refuse(401, "UNAUTHORIZED", "authentication required")
            return
        if self.path == "/v2/":
            self._send(200, "application/json", b"{}")
            return
        if registry.error is not None:
            self._refuse(*registry.error)
            return
        blob = registry.find(self.command, self.path)
        if blob is None:
            self._refuse(404, "MANIFEST_UNKNOWN", "manifest unknown")
        else:
            self._send(200, *blob)

    def _refuse(self, status: int, code: str, message: str) -> None:
        body = json.dumps({"errors": [{"code": code, "message": message, "detail": None}]})
        self._send(status, "application/json", body.encode())

    def _send(self, status: int, content_type: str, content: bytes) -> None:
        self.send_response(status)
        self.send_header("Docker-Distribution-Api-Version", "registry/2.0")
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(content)))
        if status == 200:
            self.send_header("Docker-Content-Digest", digest_of(content))
        if status == 401:
            self.send_header("WWW-Authenticate", 'Basic realm="test"')
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    def log_message(self, format: str, *args: Any) -> None:
        return
