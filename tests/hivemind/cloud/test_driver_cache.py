"""Tests behaviour common to all cloud drivers with a JSON API. test_aws.py covers the same for EC2."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count
from typing import Any, get_args

import httpx2
import pytest
import trio.testing

from api.interfaces.cloud_types import CloudAway, CloudError, CloudRefusal
from consensus.model.cloud_provider import CloudProvider, ProviderType
from hivemind.cloud import azure, digitalocean, gcp, hetzner
from hivemind.cloud.driver import Driver
from tests.hivemind.cloud.servers import URL, Server, make_instance_request
from tests.hivemind.cloud.test_azure import FakeResourceManager
from tests.hivemind.cloud.test_digitalocean import REGION, Droplets
from tests.hivemind.cloud.test_gcp import Zones
from tests.hivemind.cloud.test_hetzner import Servers

SERVERS = {"azure": FakeResourceManager, "digitalocean": Droplets, "gcp": Zones, "hetzner": Servers}
TYPES = {"azure": "small", "digitalocean": "s-1", "gcp": "small", "hetzner": "cx11"}
pytestmark = pytest.mark.parametrize("kind", sorted(set(get_args(ProviderType)) - {"aws"}))


@asynccontextmanager
async def open_driver(kind: Any, server: Server) -> AsyncIterator[Driver]:
    module, make, region, project = {
        "azure": (azure, lambda *given: azure.Azure(*given, None), "eastus", "s/g"),
        "digitalocean": (digitalocean, digitalocean.DigitalOcean, REGION, ""),
        "gcp": (gcp, lambda *given: gcp.GcpDriver(*given, None), "europe-west1", "p"),
        "hetzner": (hetzner, hetzner.Hetzner, "fsn1", ""),
    }[kind]
    async with server.api(module.parse_fault) as api:
        yield make(CloudProvider(name="c", provider_type=kind, region=region, project=project, endpoint=URL), api)


def list_write_requests(server: Server) -> list[Any]:
    return [body for name, body in server.asked if not name.startswith("GET ")]


@pytest.mark.parametrize("releases", [(9, 12), (15, 14)])
async def test_the_default_image_is_the_newest_debian(
    autojump_clock: trio.testing.MockClock, kind: str, releases: tuple[int, ...]
) -> None:
    server = SERVERS[kind](releases)
    async with open_driver(kind, server) as driver:
        await driver.perform_dry_run(make_instance_request(instance_type=TYPES[kind]))
        assert list_write_requests(server) == []
        await driver.create(make_instance_request(instance_type=TYPES[kind]))
    (body,) = list_write_requests(server)
    if kind == "hetzner":
        (body,) = (image for image in server.images if image["id"] == body["image"])
    assert f"debian-{max(releases)}" in json.dumps(body)


async def test_without_a_debian_nothing_is_created(kind: str) -> None:
    server = SERVERS[kind](())
    async with open_driver(kind, server) as driver:
        for step in (driver.perform_dry_run, driver.create):
            with pytest.raises(CloudRefusal, match=r"image: required, because \w+ has no Debian for"):
                await step(make_instance_request(instance_type=TYPES[kind]))
    assert list_write_requests(server) == []


@pytest.mark.parametrize("field", ["instance_type", "zone", "image", "network", "ssh_keys", "firewalls"])
async def test_a_dry_run_names_the_field_whose_value_the_provider_lacks(kind: str, field: str) -> None:
    # These are free text: tags, and the public keys themselves.
    is_free = (kind, field) in {("digitalocean", "firewalls"), ("gcp", "firewalls"), ("gcp", "ssh_keys")}
    asked = make_instance_request(**{"instance_type": TYPES[kind], field: ["404"] if field.endswith("s") else "404"})
    async with open_driver(kind, SERVERS[kind]()) as driver:
        if is_free:
            await driver.perform_dry_run(asked)
            return
        with pytest.raises(CloudRefusal, match=f"^{field}: "):
            await driver.perform_dry_run(asked)


class FailingServer(Server):
    """Passes `good` requests to `inner`, and answers all later ones with `status`."""

    def __init__(self, inner: Server, good: int, status: int) -> None:
        super().__init__({})
        self._inner, self._good, self._status = inner, good, status

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        return self._inner(request) if len(self._inner.asked) < self._good else httpx2.Response(self._status, json={})


@pytest.mark.parametrize("status", [403, 404, 429])
async def test_an_error_never_reports_an_existing_machine_as_missing(
    autojump_clock: trio.testing.MockClock, kind: str, status: int
) -> None:
    """After a refusal the leader would forget the machine, and after a request without effect order another."""
    for good in count():
        server = SERVERS[kind]()
        async with open_driver(kind, FailingServer(server, good, status)) as driver:
            try:
                await driver.create(
                    make_instance_request(instance_type=TYPES[kind], image={"azure": "/image"}.get(kind, "13"))
                )
                break
            except CloudError as error:
                may_exist = isinstance(error, CloudAway) and not error.refused
        assert may_exist == bool(list_write_requests(server)), f"after {good} requests"
    assert good > 0
