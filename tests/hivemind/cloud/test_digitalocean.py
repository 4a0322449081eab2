"""Tests the DigitalOcean driver.

Requests and responses must match the schemas of its OpenAPI document (Apache License 2.0), in digitalocean.json.
"""

import json
import re
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any

import httpx2
import pytest
import trio.testing
from jsonschema import Draft202012Validator

from api.interfaces.cloud_types import CloudAway, CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud.digitalocean import DigitalOcean, parse_fault
from tests.hivemind.cloud.servers import OPERATION, URL, Server, make_instance_request

DOCUMENT: dict[str, Any] = json.loads(Path(__file__).with_name("digitalocean.json").read_text())
DROPLET = DOCUMENT["GET /v2/droplets"]["example"]["droplets"][0]
REGION = DROPLET["region"]["slug"]
IMAGE = {**DROPLET["image"], "regions": [REGION]}
PARAMETERS = {name: known["parameters"] for name, known in DOCUMENT.items()} | {
    "GET /v2/images": ["page", "per_page", "private", "tag_name", "type"]
}


class Droplets(Server):
    """Lists two items a page, and droplets with GPUs only on request. `releases`: those of Debian."""

    def __init__(self, releases: Sequence[int] = (13,)) -> None:
        self.images = [
            IMAGE,
            {**IMAGE, "id": 1, "slug": None, "min_disk_size": 80},
            {**IMAGE, "id": 2, "slug": "debian-98-x64", "regions": ["syd1"]},
            {**IMAGE, "id": 3, "slug": "debian-99-x64", "status": "retired"},
            *({**IMAGE, "id": release, "slug": f"debian-{release}-x64"} for release in releases),
        ]
        self.droplets: list[dict[str, Any]] = [{**DROPLET, "id": number, "tags": ["web"]} for number in (1, 2)]
        size = {**DROPLET["size"], "available": True}
        key = {"id": 5, "name": "ann", "fingerprint": "3b:16", "public_key": "ssh-ed25519 AAAA"}
        lists = {
            "droplets": ("droplets", self.droplets),
            "images": ("images", self.images),
            "regions": ("regions", [DROPLET["region"]]),
            "sizes": ("sizes", [{**size, "slug": f"s-{n}"} for n in range(3)]),
            "account/keys": ("ssh_keys", [key]),
            "vpcs": ("vpcs", [{"id": "v1", "name": "main", "region": REGION, "ip_range": "10.0.0.0/20"}]),
        }

        def page(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
            name, rows = lists[match[1]]
            asked, number = request.url.params, int(request.url.params["page"])
            assert set(asked) <= set(PARAMETERS[f"GET /v2/{match[1]}"])
            if name == "droplets":
                assert not {"type", "tag_name"} <= set(asked)
                rows = [row for row in rows if row["size_slug"].startswith("gpu-") == (asked.get("type") == "gpus")]
            rows = [row for row in rows if asked.get("tag_name") in (None, *row.get("tags", ()))]
            return {name: rows[2 * number - 2 : 2 * number], "links": {}, "meta": {"total": len(rows)}}

        super().__init__(
            {
                "GET /v2/(droplets|images|regions|sizes|account/keys|vpcs)": page,
                "GET /v2/images/(.+)": self._find_image,
                "POST /v2/droplets": self._create,
                r"DELETE /v2/(droplets/\d+|tags/[^/]+)": lambda request, match: httpx2.Response(204),
                r"POST /v2/droplets/(\d+)/actions": lambda request, match: {"action": {"id": 1}},
            }
        )

    def _create(self, request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
        body = json.loads(request.content)
        offered = [image for image in self.images if image["status"] == "available" and REGION in image["regions"]]
        if all(body["image"] not in (image["id"], image["slug"]) for image in offered):
            words = "You specified an invalid image for Droplet creation."
            return httpx2.Response(422, json={"id": "unprocessable_entity", "message": words})
        made = {**DROPLET, "id": 3, "name": body["name"], "tags": body["tags"], "status": "new"}
        made["size_slug"] = body["size"]
        self.droplets.append(made)
        return httpx2.Response(202, json={"droplet": made, "links": {}})

    def _find_image(self, request: httpx2.Request, match: re.Match[str]) -> Any:
        found = [image for image in self.images if match[1] in (str(image["id"]), image["slug"])]
        return {"image": found[0]} if found else httpx2.Response(404, json={"id": "not_found", "message": "none"})

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        answer = super().__call__(request)
        name = re.sub(r"/\d+", "/{droplet_id}", f"{request.method} {request.url.path}")
        name = re.sub(r"tags/.+", "tags/{tag_id}", name)
        # The file has images only as a part of droplets, from which those here are made.
        known = {} if name.startswith("GET /v2/images") else DOCUMENT[name]
        if "body" in known:
            Draft202012Validator(known["body"]).validate(json.loads(request.content))
        if answer.is_success and "answer" in known and "actions" not in name:
            Draft202012Validator(known["answer"]).validate(answer.json())
        return answer


@pytest.fixture
def server() -> Droplets:
    return Droplets()


@pytest.fixture
async def driver(server: Droplets) -> AsyncIterator[DigitalOcean]:
    provider = CloudProvider(name="do", provider_type="digitalocean", region=REGION, secret="t", endpoint=URL)
    async with server.api(parse_fault) as api:
        yield DigitalOcean(provider, api)


async def test_a_machine_is_created_and_deleted(server: Droplets, driver: DigitalOcean) -> None:
    await driver.check()
    made = await driver.create(make_instance_request(tags={"Environment": "Production"}, ssh_keys=["5"], network="v1"))
    assert server.asked[-1][1]["image"] == "debian-13-x64"
    (found,) = await driver.instances(OPERATION)
    assert (found.id, found.cluster, found.tags) == (made.id, "c1", {"Environment": "Production"})
    assert (made.state, found.public_ip, found.private_ip) == ("pending", "192.241.165.154", "10.128.192.124")
    assert [droplet.id for droplet in await driver.instances()] == ["1", "2", "3"], "all pages"
    await driver.stop(found)
    assert server.asked[-1] == ("POST /v2/droplets/3/actions", {"type": "shutdown"})
    await driver.start(found)
    await driver.delete(found)
    assert server.asked[-1][0] == f"DELETE /v2/tags/hivemind-operation:{OPERATION}"


async def test_droplets_with_gpus_are_found(driver: DigitalOcean) -> None:
    made = await driver.create(make_instance_request(instance_type="gpu-h100x1-80gb"))
    assert await driver.instances(OPERATION) == [made]
    assert await driver.instances("another") == []
    assert [droplet.id for droplet in await driver.instances()] == ["1", "2", made.id]


async def test_machine_types_networks_and_keys_are_listed(driver: DigitalOcean) -> None:
    types = await driver.types()
    assert [(kind.name, kind.memory_bytes, kind.currency) for kind in types][:1] == [("s-0", 1 << 30, "USD")]
    assert types[0].hourly_price == pytest.approx(0.00744, rel=0.01)
    assert [network.id for network in await driver.networks()] == ["v1"]
    assert [key.id for key in await driver.ssh_keys()] == ["5"]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"instance_type": "huge"}, "instance_type: DigitalOcean has no 'huge'"),
        ({"disk_size_gb": 100}, "disk_size_gb: 's-1' has a disk of 25 GB"),
        ({"ssh_keys": ["6"]}, "ssh_keys: DigitalOcean has no '6'"),
        ({"image": "debian-12-x64"}, "image: DigitalOcean has no 'debian-12-x64'"),
        ({"image": "debian-98-x64"}, "image: 'debian-98-x64' is not available in"),
        ({"image": "debian-99-x64"}, "image: 'debian-99-x64' is not available in"),
        ({"image": "1"}, "instance_type: the image needs a disk of 80 GB, got 25 GB"),
        ({"zone": "a"}, "zone: expected none"),
        ({"tags": {"a b": "c"}}, "tags: DigitalOcean takes"),
    ],
)
async def test_a_dry_run_finds_invalid_settings(driver: DigitalOcean, change: dict[str, Any], expected: str) -> None:
    await driver.perform_dry_run(make_instance_request(instance_type="s-1"))
    with pytest.raises(CloudRefusal, match=expected):
        await driver.perform_dry_run(make_instance_request(**{"instance_type": "s-1", **change}))


async def test_rate_limits_are_respected(
    server: Droplets, driver: DigitalOcean, autojump_clock: trio.testing.MockClock
) -> None:
    """A throttled list is repeated after the pause; a creation is not, and neither is one over the quota."""
    slow = {"id": "too_many_requests", "message": "API Rate limit exceeded."}
    server.next = [httpx2.Response(429, json=slow, headers={"Retry-After": "7"})]
    begin = trio.current_time()
    assert len(await driver.instances()) == 2
    assert trio.current_time() - begin == pytest.approx(7, abs=1)

    server.next = [httpx2.Response(429, json=slow, headers={"Retry-After": "1000"})]
    with pytest.raises(CloudAway, match="API Rate limit exceeded") as raised:
        await driver.create(make_instance_request(image="13"))
    assert (raised.value.refused, raised.value.retry_after_s) == (True, 1000)
    count = len(server.asked)
    with pytest.raises(CloudAway, match="asks for a pause"):
        await driver.instances()
    assert len(server.asked) == count, "the pause holds for all requests of the account"

    await trio.sleep(1000)
    hourly = {"ratelimit-remaining": "0", "ratelimit-reset": str(int(time.time()) + 500)}
    server.next = [httpx2.Response(429, json=slow, headers=hourly)]
    with pytest.raises(CloudAway) as raised:
        await driver.instances()
    assert raised.value.retry_after_s == pytest.approx(500, abs=5)
    await trio.sleep(500)
    words = "creating this/these droplet(s) will exceed your droplet limit"
    server.next = [httpx2.Response(422, json={"id": "unprocessable_entity", "message": words})]
    with pytest.raises(CloudRefusal, match="will exceed your droplet limit"):
        await driver.create(make_instance_request(image="13"))
