"""Tests the registry's distribution API: abandoned uploads, and requests for objects other than images."""

import json
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from runtime.registry.blob_store import BlobStore
from runtime.registry.cluster_store import Content
from runtime.registry.digests import compute_digest
from runtime.registry.distribution import UPLOAD_IDLE_S, DistributionApi
from runtime.registry.maintenance import RegistryMaintenance
from runtime.registry.messages import RegistryCaller, RegistryRequest, RegistryResponse
from tests.consensus.making import founded_machine
from tests.runtime.peer_net import PeerNet
from tests.support.waiting import wait_until_async

CALLER = RegistryCaller(lambda namespace: True, lambda namespace: True)
UPLOADS = "/v2/shop/web/blobs/uploads/"


@pytest.fixture
def content(tmp_path: Path) -> Content:
    unused: Any = None
    content = Content(
        folder=tmp_path, fsm=founded_machine(), proposer=unused, nodes=PeerNet(unused).channel("n1").nodes
    )
    content.blobs = BlobStore(tmp_path, lambda: 0.0)  # Whatever the disk of this machine has left.
    return content


@pytest.fixture
def distribution(content: Content) -> DistributionApi:
    return DistributionApi(content)


async def _send_request(
    distribution: DistributionApi, method: str, path: str, body: bytes = b"", **query: str
) -> RegistryResponse:
    async def pieces() -> AsyncIterator[bytes]:
        yield body

    request = RegistryRequest(method=method, path=path, query=query, headers={}, body=pieces())
    return await distribution.handle_request(request, CALLER)


def _get_error_code(answer: RegistryResponse) -> str:
    assert isinstance(answer.body, bytes)
    return str(json.loads(answer.body)["errors"][0]["code"])


@pytest.fixture
def clock() -> MockClock:
    return MockClock(rate=1.0)


async def test_idle_uploads_expire(distribution: DistributionApi, clock: MockClock, tmp_path: Path) -> None:
    """One that was used lately stays, however long ago it began."""
    idle, used = [(await _send_request(distribution, "POST", UPLOADS)).headers["Location"] for _ in range(2)]

    async def count() -> bool:
        return len(list((tmp_path / "uploads").iterdir())) == 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(distribution.run)
        clock.jump(0.7 * UPLOAD_IDLE_S)
        assert (await _send_request(distribution, "PATCH", used, b"x")).status == 202
        clock.jump(0.7 * UPLOAD_IDLE_S)
        await wait_until_async(count, 60, "the end of the idle upload")
        nursery.cancel_scope.cancel()
    assert [(await _send_request(distribution, "DELETE", each)).status for each in (idle, used)] == [404, 204]


async def test_early_blobs_of_a_slow_push_are_kept_until_its_manifest_arrives(
    content: Content, distribution: DistributionApi
) -> None:
    assert (await _send_request(distribution, "POST", UPLOADS, b"first", digest=compute_digest(b"first"))).status == 201
    unused: Any = None
    later_s = time.time() + 20 * 3600
    await RegistryMaintenance(
        "n1", founded_machine(), unused, content, unused, now_s=lambda: later_s
    ).remove_unneeded_blobs()
    assert content.blobs.size(compute_digest(b"first")) == 5


async def test_missing_referrers_support_is_not_a_missing_repository(distribution: DistributionApi) -> None:
    """Clients such as oras then look for a tag that lists them, but give up at NAME_UNKNOWN.

    Source: OCI distribution specification 1.1, "Unavailable Referrers API".
    """
    answer = await _send_request(distribution, "GET", f"/v2/shop/web/referrers/{compute_digest(b'')}")
    assert (answer.status, _get_error_code(answer)) == (404, "UNSUPPORTED")


async def test_a_non_manifest_blob_is_not_an_image(distribution: DistributionApi) -> None:
    """Users take the id of an image, which is the digest of its configuration, for the image's digest."""
    config = json.dumps({"architecture": "amd64"}).encode()
    assert (await _send_request(distribution, "POST", UPLOADS, config, digest=compute_digest(config))).status == 201
    answer = await _send_request(distribution, "GET", f"/v2/shop/web/manifests/{compute_digest(config)}")
    assert (answer.status, _get_error_code(answer)) == (404, "MANIFEST_UNKNOWN")
