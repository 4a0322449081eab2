"""Tests resolving a tag to its digest as on Docker Hub: with an anonymous token and without a manifest GET."""

from functools import partial
from unittest.mock import patch

import httpx2
import pytest

from runtime.engine.docker.registry_digest import fetch_registry_digest

DIGEST = f"sha256:{'1' * 64}"
_CHALLENGE = 'Bearer realm="https://auth.test/token",service="registry.test",scope="repository:library/web:pull"'


def _respond_with_digest(request: httpx2.Request) -> httpx2.Response:
    if request.url.host == "auth.test":
        assert dict(request.url.params) == {"service": "registry.test", "scope": "repository:library/web:pull"}
        return httpx2.Response(200, json={"token": "t0"})
    assert (request.method, request.url.path) == ("HEAD", "/v2/library/web/manifests/1.27")
    assert "manifest.list.v2+json" in request.headers["Accept"]
    if request.headers.get("Authorization") != "Bearer t0":
        return httpx2.Response(401, headers={"WWW-Authenticate": _CHALLENGE})
    return httpx2.Response(200, headers={"Docker-Content-Digest": DIGEST})


def _refuse_connection(request: httpx2.Request) -> httpx2.Response:
    raise httpx2.ConnectError("no way", request=request)


@pytest.mark.parametrize(
    ("answer", "digest"),
    [
        (_respond_with_digest, DIGEST),
        (_refuse_connection, None),
        (lambda _: httpx2.Response(404), None),
        (lambda _: httpx2.Response(401, headers={"WWW-Authenticate": 'Basic realm="team"'}), None),
        (lambda _: httpx2.Response(401, headers={"WWW-Authenticate": 'Bearer realm="http://other.test/"'}), None),
    ],
)
async def test_a_tag_resolves_to_its_digest(answer: object, digest: str | None) -> None:
    client = partial(httpx2.AsyncClient, transport=httpx2.MockTransport(answer))  # type: ignore[arg-type]
    with patch.object(httpx2, "AsyncClient", client):
        assert await fetch_registry_digest("web:1.27") == digest
