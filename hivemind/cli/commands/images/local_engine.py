"""A minimal blocking client for the Docker engine on the user's machine.

The daemon's own Docker client is not used, because importing it and its event loop takes longer than pushing a small
layer.
"""

import base64
import json
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote, urlencode

from hivemind.client.http_connection import HttpConnection, Unconnected
from hivemind.client.http_messages import list_connection_errors
from hivemind.client.trust import authorities
from runtime.engine.errors import EngineError, EngineUnavailable, ImageNotFound, ImagePullFailed
lazy from runtime.engine.registry_login import RegistryLogin

DEFAULT_HOST = "unix:///var/run/docker.sock"
_SCHEMES = {"unix": "unix", "tcp": "http", "http": "http", "https": "https"}
_CONNECT_TIMEOUT_S = 5.0
_RESPONSE_TIMEOUT_S = 120.0
_NEWEST_API = (1, 53)
"""The newest API version that this client knows. Without a version, the engine would use its own newest."""
_LAYER_ENDS = ("Pushed", "Layer already exists")


class LocalDockerClient:
    """A client for the Docker engine at `url`, which defaults to DOCKER_HOST and then to Docker's socket.

    All methods raise EngineError. So does the constructor, for an unsupported URL.
    """

    def __init__(self, url: str | None = None) -> None:
        self.url = url or os.environ.get("DOCKER_HOST") or DEFAULT_HOST
        scheme, separator, place = self.url.partition("://")
        if not (separator and place and scheme in _SCHEMES):
            raise EngineError(f"expected a Docker host such as unix:///path or tcp://host:port, got {self.url!r}")
        self._address = f"{_SCHEMES[scheme]}://{place}"
        self._tls = authorities() if scheme == "https" else None
        self._version_prefix: str | None = None

    def fetch_image_id(self, name: str) -> str:
        """Return the id of an image. Raises ImageNotFound."""
        return str(self._inspect_image(name)["Id"])

    @contextmanager
    def temporary_tag(self, name: str, image_id: str, *, lasting: str) -> Iterator[None]:
        """Tag an image as `name` for the duration of the block.

        Engines delete an image when its last tag is removed. So an image without other tags is also given a permanent
        tag, which `lasting` specifies. If another image already has that permanent tag, `name` is not removed after the
        block.
        """
        before = self._find_image_id(name)
        has_another = bool(self._inspect_image(image_id).get("RepoTags")) or self._tag_if_unused(image_id, lasting)
        self._tag(image_id, name)
        try:
            yield
        finally:
            if before:
                self._tag(before, name)
            elif has_another:
                self._request_json("DELETE", f"/images/{_url_quote_image_name(name)}")

    def push(self, name: str, login: RegistryLogin, show: Callable[[str], object]) -> str:
        """Push an image and return its digest, or "" if the engine is Podman.

        `show` is called with a line for each finished layer. Raises ImagePullFailed.
        """
        auth = {"username": login.username, "password": login.password, "serveraddress": login.place}
        headers = {"X-Registry-Auth": base64.urlsafe_b64encode(json.dumps(auth).encode()).decode()}
        # This parameter is for Podman. Docker ignores it, and uses HTTP for loopback registries automatically.
        path = f"/images/{_url_quote_image_name(name)}/push?tlsVerify=false"
        digest = ""
        try:
            for line in self._request_lines("POST", path, headers):
                document = json.loads(line)
                # Since API 1.48, `error` is deprecated for `errorDetail`.
                if detail := document.get("errorDetail") or document.get("error"):
                    message = detail.get("message") if isinstance(detail, dict) else detail
                    raise EngineError(message or document.get("error") or str(detail))
                if document.get("status") in _LAYER_ENDS:
                    show(f"{document.get('id')}: {document['status']}")
                digest = (document.get("aux") or {}).get("Digest") or digest
        except EngineUnavailable:
            raise
        except EngineError as error:
            raise ImagePullFailed(f"cannot store {name}: {error}") from error
        return digest

    def _inspect_image(self, name: str) -> dict[str, Any]:
        found: dict[str, Any] = self._request_json("GET", f"/images/{_url_quote_image_name(name)}/json")
        return found

    def _find_image_id(self, name: str) -> str:
        """Return the id of the image with this name; "" if there is none."""
        try:
            return self.fetch_image_id(name)
        except ImageNotFound:
            return ""

    def _tag_if_unused(self, image_id: str, name: str) -> bool:
        """Tag an image as `name`. Return False if another image has that tag, or the engine rejects it."""
        try:
            if self._find_image_id(name):
                return False
            self._tag(image_id, name)
        except EngineUnavailable:
            raise
        except EngineError:
            return False
        return True

    def _tag(self, image_id: str, name: str) -> None:
        repository, _, tag = name.rpartition(":")
        self._request_json(
            "POST", f"/images/{_url_quote_image_name(image_id)}/tag?{urlencode({'repo': repository, 'tag': tag})}"
        )

    def _negotiate_version_prefix(self) -> str:
        """Return the path prefix of the newest API version that both sides know, or "" if the engine names none."""
        connection = HttpConnection(self._address, _CONNECT_TIMEOUT_S, self._tls)
        try:
            _, headers = connection.send("GET", "/_ping", {}, None, _RESPONSE_TIMEOUT_S)
        finally:
            connection.close()
        version = re.fullmatch(r"([0-9]+)\.([0-9]+)", headers.get("api-version", ""))
        return "/v{}.{}".format(*min(_NEWEST_API, (int(version[1]), int(version[2])))) if version else ""

    def _request_json(self, method: str, path: str) -> Any:
        body = b"\n".join(self._request_lines(method, path, {}, timeout_s=_RESPONSE_TIMEOUT_S))
        return json.loads(body) if body else None

    def _request_lines(
        self, method: str, path: str, headers: Mapping[str, str], timeout_s: float | None = None
    ) -> Iterator[bytes]:
        """Send a request, and yield the lines of the response as they arrive. `timeout_s` is the idle timeout."""
        try:
            if self._version_prefix is None:
                self._version_prefix = self._negotiate_version_prefix()
            path = self._version_prefix + path
            connection = HttpConnection(self._address, _CONNECT_TIMEOUT_S, self._tls)
            try:
                status, _ = connection.send(method, path, headers, None if method == "GET" else b"", timeout_s)
                if status >= 400:
                    raise _make_error(status, b"".join(connection.pieces()))
                rest = b""
                for piece in connection.pieces():
                    *lines, rest = (rest + piece).split(b"\n")
                    yield from filter(bytes.strip, lines)
                if rest.strip():
                    yield rest
            finally:
                connection.close()
        except Unconnected as error:
            raise EngineUnavailable(f"no response from the Docker engine at {self.url}: {error}") from error
        except list_connection_errors() as error:
            raise EngineUnavailable(f"the response from {self.url} was cut off: {error}") from error


def _url_quote_image_name(name: str) -> str:
    return quote(name, safe="/:@")


def _make_error(status: int, body: bytes) -> EngineError:
    try:
        message = str(json.loads(body)["message"]).strip()
    except ValueError, KeyError, TypeError:
        message = body.decode(errors="replace").strip() or f"status {status}"
    return (ImageNotFound if status == 404 else EngineError)(message)
