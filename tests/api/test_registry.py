"""Tests the permissions and errors of the image registry at ``/v2/``, and of builds."""

import base64
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from api.app import create_app
from api.http.request import Request
from runtime.engine.image_build import BuildEvent, BuildRequest
from runtime.registry.blob_store import BlobStore
from runtime.registry.cluster_store import Content
from runtime.registry.digests import compute_digest
from runtime.registry.distribution import DistributionApi
from runtime.registry.manifests import OCI_MANIFEST
from tests.api.test_scopes import OURS, scoped
from tests.runtime.peer_net import PeerNet

CONFIG, LAYER = json.dumps({"architecture": "amd64"}).encode(), b"layer"


def _manifest(*layers: bytes) -> bytes:
    def part(data: bytes) -> dict[str, Any]:
        return {"digest": compute_digest(data), "size": len(data), "mediaType": "x"}

    return json.dumps({"schemaVersion": 2, "config": part(CONFIG), "layers": list(map(part, layers))}).encode()


class FakeBuilder:
    """Builds everything but an empty context."""

    def __init__(self) -> None:
        self.request: BuildRequest | None = None

    @asynccontextmanager
    async def build(self, request: BuildRequest, context: AsyncIterator[bytes]) -> AsyncIterator[Any]:
        self.request = request
        sent = b"".join([piece async for piece in context])
        send, receive = trio.open_memory_channel[BuildEvent](2)
        send.send_nowait(BuildEvent(log="#1 FROM x"))
        send.send_nowait(BuildEvent(digest="sha256:1") if sent else BuildEvent(error="no Dockerfile"))
        send.close()
        yield receive


@pytest.fixture
async def registry(world: Any, tmp_path: Path) -> AsyncIterator[Any]:
    async with trio.open_nursery() as nursery:
        net = PeerNet(nursery)
        content = Content(
            folder=tmp_path,
            fsm=world.fsm,
            proposer=world.proposer,
            nodes=net.channel("node-1").nodes,
            now_s=world.clock,
        )
        content.blobs = BlobStore(tmp_path, lambda: 0.0)  # Whatever the disk of this machine has left.
        world.builder = FakeBuilder()
        world.deps = replace(world.deps, registry=DistributionApi(content).handle_request, builder=world.builder)
        world.app = create_app(world.deps)
        yield world
        nursery.cancel_scope.cancel()


async def _send(client: Any, method: str, path: str, data: bytes = b"", **headers: str) -> tuple[int, Any, bytes]:
    answer = await client._client.open(path, method=method, data=data, headers={**client.headers, **headers})
    return answer.status_code, answer.headers, await answer.get_data()


async def _upload(client: Any, repository: str, data: bytes) -> int:
    status, headers, _ = await _send(client, "POST", f"/v2/{repository}/blobs/uploads/")
    if status != 202:
        return status
    half = len(data) // 2
    for piece in (data[:half], data[half:]):
        status, headers, _ = await _send(client, "PATCH", headers["Location"], piece)
        assert status == 202
    return (await _send(client, "PUT", f"{headers['Location']}?digest={compute_digest(data)}"))[0]


async def test_push_and_pull_need_permissions_in_the_namespace(registry: Any) -> None:
    client = await scoped(registry, OURS)
    assert await _upload(client, "theirs/web", LAYER) == 403
    assert [await _upload(client, "ours/web", data) for data in (CONFIG, LAYER)] == [201, 201]
    manifest = _manifest(LAYER)
    status, headers, _ = await _send(client, "PUT", "/v2/ours/web/manifests/1", manifest)
    assert (status, headers["Docker-Content-Digest"]) == (201, compute_digest(manifest))
    status, headers, body = await _send(client, "GET", "/v2/ours/web/manifests/1")
    assert (status, headers["Content-Type"], body) == (200, OCI_MANIFEST, manifest)
    blob = f"blobs/{compute_digest(LAYER)}"
    assert (await _send(client, "GET", f"/v2/ours/web/{blob}"))[2] == LAYER
    assert (await _send(client, "GET", f"/v2/ours/web/{blob}", Range="bytes=2-"))[::2] == (206, LAYER[2:])
    assert json.loads((await _send(client, "GET", "/v2/ours/web/tags/list"))[2])["tags"] == ["1"]
    assert (await client.get("/images/held"))["images"][0]["architectures"] == ["amd64"]

    admin = type(client)(registry, await registry.login())
    assert (await _send(admin, "HEAD", f"/v2/theirs/web/{blob}"))[0] == 404, "blobs are of their namespace"
    assert (await _send(client, "GET", f"/v2/theirs/web/{blob}"))[0] == 403
    assert (await _send(client, "HEAD", f"/v2/theirs/web/{blob}"))[0] == 404


async def test_invalid_pushes_are_refused_with_the_reason(registry: Any) -> None:
    client = type(await scoped(registry, OURS))(registry, await registry.login())
    status, _, body = await _send(client, "PUT", "/v2/ours/web/manifests/1", _manifest(b"missing"))
    assert (status, "was not uploaded" in body.decode()) == (400, True)
    status, _, body = await _send(client, "PUT", "/v2/ours/web/manifests/1", b"{}")
    assert (status, json.loads(body)["errors"][0]["code"]) == (400, "MANIFEST_INVALID")
    _, headers, _ = await _send(client, "POST", "/v2/ours/web/blobs/uploads/")
    status, _, body = await _send(client, "PUT", f"{headers['Location']}?digest=sha256:{'0' * 64}", b"x")
    assert (status, json.loads(body)["errors"][0]["code"]) == (400, "DIGEST_INVALID")
    assert (await _send(client, "PATCH", headers["Location"], b"x"))[0] == 404, "a failed upload is over"
    assert (await _send(client, "DELETE", "/v2/ours/web/manifests/1"))[0] == 405
    assert (await _send(client, "GET", "/v2/web/manifests/1"))[0] == 404


@pytest.mark.parametrize("leaves", [False, True], ids=["silent", "gone"])
async def test_a_disconnected_client_leaves_no_partial_upload(
    registry: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, leaves: bool
) -> None:
    """The server cancels the request of a client that disconnects. One without power says nothing."""
    client = await scoped(registry, OURS)
    _, headers, _ = await _send(client, "POST", "/v2/ours/web/blobs/uploads/")
    if not leaves:
        monkeypatch.setattr("api.site.registry.BODY_IDLE_S", 0.01)
    scope = {
        "method": "PATCH",
        "path": headers["Location"],
        "query_string": b"",
        "headers": [(name.encode(), value.encode()) for name, value in client.headers.items()],
        "client": ("127.0.0.1", 1),
    }
    messages = [{"type": "http.request", "body": bytes(2 << 20), "more_body": True}]

    async def receive() -> Any:
        if messages:
            return messages.pop()
        if leaves:
            request.cancel()
        return await trio.sleep_forever()

    with trio.fail_after(60), trio.CancelScope() as request:
        reply = await registry.app.handle_request(Request(scope, receive))
        assert reply.status == 408
    assert request.cancelled_caught == leaves
    assert list((tmp_path / "uploads").iterdir()) == []


async def test_clients_are_asked_to_log_in(registry: Any) -> None:
    client = registry.app.test_client()
    answer = await client.get("/v2/")
    assert (answer.status_code, answer.headers["WWW-Authenticate"]) == (401, 'Basic realm="hivemind"')
    token = (await registry.login())["Authorization"].removeprefix("Bearer ")
    for login, status in (("vera:wrong", 401), ("_token:wrong", 401), (f"_token:{token}", 200)):
        basic = base64.b64encode(login.encode()).decode()
        assert (await client.get("/v2/", headers={"Authorization": f"Basic {basic}"})).status_code == status


async def test_builds_stream_their_log(registry: Any) -> None:
    client = await scoped(registry, OURS)
    path = "/api/images/build?namespace=ours&image=web:1,web:2"
    status, _, body = await _send(client, "POST", f'{path}&options={{"target":"prod"}}', b"tar")
    assert (status, [json.loads(line) for line in body.splitlines()]) == (
        200,
        [{"log": "#1 FROM x"}, {"digest": "sha256:1"}],
    )
    assert registry.builder.request.images == ["web:1", "web:2"]
    assert registry.builder.request.options.target == "prod"
    assert b'"error":"no Dockerfile"' in (await _send(client, "POST", path))[2]
    for query, status, message in (
        ("image=web:1", 403, "in namespace/default"),
        ("namespace=ours", 400, "parameter 'image'"),
        ('namespace=ours&image=a&options={"network":"host"}', 403, "options.network: containers with access"),
        ('namespace=ours&image=a&options={"platform":"linux/amd64,linux/arm64"}', 400, "expected one platform"),
        ('namespace=ours&image=a&options={"tagret":"x"}', 400, "parameter 'options': tagret: unknown field"),
        ('namespace=ours&image=a&options={"extra_hosts":["a%5Cnb:10.0.0.1"]}', 400, "extra_hosts[0]: expected a host"),
        ('namespace=ours&image=a&options={"ulimits":{"a,b":1}}', 400, "parameter 'options': ulimits: expected"),
        ('namespace=ours&image=a&options={"has_credentials":true}', 400, "expected the credentials in its first line"),
    ):
        refused = await _send(client, "POST", f"/api/images/build?{query}", b"tar")
        assert (refused[0], message in refused[2].decode()) == (status, True), refused
