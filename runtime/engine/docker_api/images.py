"""The image and build endpoints of Docker's API, available as `docker.images`."""

import base64
import builtins
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

import msgspec

from runtime.engine.docker_api.connection import EngineConnection
from runtime.engine.docker_api.connection_pool import EngineResponse
from runtime.engine.docker_api.multiplexed import Message
from runtime.engine.docker_api.network_stream import NetworkStream
from runtime.engine.docker_api.streams import ResponseStream, json_stream, raw_stream


class DockerImages:
    """The engine's images."""

    def __init__(self, connection: EngineConnection) -> None:
        self._connection = connection

    async def list(self, **params: Any) -> builtins.list[dict[str, Any]]:
        """List images. `params` may have `all`, `filters` and `digests`.

        Calls GET /images/json.
        """
        return await self._connection.json(builtins.list[dict[str, Any]], "GET", "/images/json", params=params)

    async def inspect(self, name: str) -> dict[str, Any]:
        """Return all details of an image.

        Calls GET /images/{name}/json.
        """
        return await self._connection.json(dict[str, Any], "GET", f"/images/{_quote_image_name(name)}/json")

    async def history(self, name: str) -> builtins.list[dict[str, Any]]:
        """Return the image's build history, with its layers.

        Calls GET /images/{name}/history.
        """
        return await self._connection.json(
            builtins.list[dict[str, Any]], "GET", f"/images/{_quote_image_name(name)}/history"
        )

    async def distribution(self, name: str, *, auth: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Look up the image's `Descriptor` and `Platforms` in its registry.

        Calls GET /distribution/{name}/json.
        """
        return await self._connection.json(
            dict[str, Any],
            "GET",
            f"/distribution/{_quote_image_name(name)}/json",
            headers=_make_registry_auth_header(auth),
        )

    def pull(
        self,
        from_image: str,
        *,
        tag: str | None = None,
        platform: str | None = None,
        auth: Mapping[str, str] | None = None,
    ) -> ResponseStream[dict[str, Any]]:
        """Pull an image. Yields progress documents, and raises DockerError if the pull fails.

        If neither `tag` is given nor `from_image` has a tag or digest, the engine pulls all tags.
        POST /images/create?fromImage=
        """
        params = {"fromImage": from_image, "tag": tag, "platform": platform, **_make_podman_tls_params(from_image)}
        headers = _make_registry_auth_header(auth)
        return json_stream(
            lambda: self._connection.open("POST", "/images/create", params=params, headers=headers), raw=True
        )

    def push(
        self, name: str, *, tag: str | None = None, auth: Mapping[str, str] | None = None
    ) -> ResponseStream[dict[str, Any]]:
        """Push an image. Yields progress documents.

        Calls POST /images/{name}/push.
        """
        headers = _make_registry_auth_header(auth or {})
        path, params = f"/images/{_quote_image_name(name)}/push", {"tag": tag, **_make_podman_tls_params(name)}
        return json_stream(lambda: self._connection.open("POST", path, params=params, headers=headers))

    async def tag(self, name: str, repo: str, *, tag: str | None = None) -> None:
        """Add a name to an image.

        Calls POST /images/{name}/tag.
        """
        await self._connection.request(
            "POST", f"/images/{_quote_image_name(name)}/tag", params={"repo": repo, "tag": tag}
        )

    async def delete(self, name: str, *, force: bool = False, noprune: bool = False) -> builtins.list[dict[str, Any]]:
        """Delete an image. Returns what was deleted and untagged.

        Calls DELETE /images/{name}.
        """
        return await self._connection.json(
            builtins.list[dict[str, Any]],
            "DELETE",
            f"/images/{_quote_image_name(name)}",
            params={"force": force, "noprune": noprune},
        )

    def build(self, context: AsyncIterator[bytes] | None, **params: Any) -> ResponseStream[dict[str, Any]]:
        """Build an image from a tar archive. Yields the builder's documents, and raises DockerError if a step fails.

        Without `context`, BuildKit reads it from the session. The engine ends the build when the stream is closed.
        POST /build
        """
        headers = {"Content-Type": "application/x-tar"}
        return json_stream(
            lambda: self._connection.open("POST", "/build", params=params, content=context, headers=headers)
        )

    async def connect_for_grpc(self, method: str) -> tuple[NetworkStream, Sequence[tuple[str, str]]]:
        """Open a connection for a call of BuildKit's gRPC API. See `EngineConnection.connect_for_http2`."""
        return await self._connection.connect_for_http2("POST", method)

    async def open_session(self, headers: Mapping[str, str]) -> tuple[EngineResponse, NetworkStream]:
        """Open the BuildKit session that `headers` describe. The caller must close the response.

        Calls POST /session, which is deprecated since API 1.53.
        """
        return await self._connection.upgrade("/session", headers={"Upgrade": "h2c", **headers})

    async def prune_builds(self, **params: Any) -> dict[str, Any]:
        """Delete the build cache that no running build uses.

        Calls POST /build/prune.
        """
        return await self._connection.json(dict[str, Any], "POST", "/build/prune", params=params, timeout_s=None)

    def import_image(self, data: bytes | AsyncIterator[bytes]) -> ResponseStream[dict[str, Any]]:
        """Load an archive made by `docker save`. Yields progress documents.

        Calls POST /images/load.
        """
        headers = {"Content-Type": "application/x-tar"}
        return json_stream(lambda: self._connection.open("POST", "/images/load", content=data, headers=headers))

    def export_image(self, name: str) -> ResponseStream[Message]:
        """Stream an image as an archive for `import_image`, with the bytes in `.data`.

        Calls GET /images/{name}/get.
        """
        return raw_stream(lambda: self._connection.open("GET", f"/images/{_quote_image_name(name)}/get"))


def _make_podman_tls_params(name: str) -> dict[str, bool]:
    """Return the parameter that lets Podman use plain HTTP for a loopback registry.

    Docker does that by default, and ignores this parameter.
    """
    return {"tlsVerify": False} if name.startswith("127.") else {}


def _quote_image_name(name: str) -> str:
    # The engine expects slashes and colons in names unquoted.
    return quote(name, safe="/:@")


def _make_registry_auth_header(auth: Mapping[str, str] | None) -> dict[str, str]:
    if auth is None:
        return {}
    return {"X-Registry-Auth": base64.urlsafe_b64encode(msgspec.json.encode(dict(auth))).decode()}
