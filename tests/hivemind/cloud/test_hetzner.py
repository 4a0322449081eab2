"""Tests the Hetzner driver against responses modelled on Hetzner's own clients, hcloud-python and hcloud-go."""

import json
import re
import time
from collections.abc import AsyncIterator, Sequence
from itertools import count
from typing import Any

import httpx2
import pytest
import trio.testing

from api.interfaces.cloud_types import CloudAway, CloudRefusal
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud.driver import BrokenMachine
from hivemind.cloud.hetzner import Hetzner, parse_fault
from tests.hivemind.cloud.servers import OPERATION, URL, Server, make_instance_request

TYPE = {
    "id": 1,
    "name": "cx11",
    "cores": 1,
    "memory": 1,
    "disk": 25,
    "architecture": "x86",
    "locations": [{"id": 1, "name": "fsn1", "available": True}],
    "prices": [{"location": "fsn1", "price_hourly": {"net": "1.0000000000", "gross": "1.1900000000000000"}}],
}
SERVER: dict[str, Any] = {
    "id": 42,
    "name": "my-server",
    "status": "running",
    "created": "2016-01-30T23:50+00:00",
    "public_net": {"ipv4": {"ip": "1.2.3.4", "blocked": False}, "floating_ips": [478]},
    "private_net": [{"network": 4711, "ip": "10.1.1.5"}],
    "server_type": TYPE,
    "location": {"id": 1, "name": "fsn1"},
    "labels": {},
}


class Servers(Server):
    """Lists one item a page, as `meta.pagination` says. An action ends at the first look.

    `releases`: those of Debian. `failing`: the command of the action that fails.
    """

    def __init__(self, releases: Sequence[int] = (12, 13)) -> None:
        self.servers = [SERVER, {**SERVER, "id": 43, "public_net": {}, "private_net": []}]
        self.servers.append({**SERVER, "id": 44, "location": {"name": "nbg1"}})
        self.failing = ""
        self._actions: list[dict[str, Any]] = []
        self._ids = count(50)
        full = {**TYPE, "name": "cx99", "locations": [{"name": "fsn1", "available": False}]}
        past = {"announced": "2025-10-16T06:00:00Z", "unavailable_after": "2025-12-31T23:59:59Z"}
        retired = {**TYPE, "name": "cx22", "locations": [{"name": "fsn1", "available": True, "deprecation": past}]}
        system = {"type": "system", "status": "available", "disk_size": 5}
        self.images = [
            {**system, "id": 10 * release + number, "name": f"debian-{release}", "architecture": kind}
            for release in releases
            for number, kind in ((1, "x86"), (2, "arm"))
        ]
        self.images.append({**system, "id": 1, "name": "ubuntu-24.04", "architecture": "x86"})
        self.images.append(
            {**system, "id": 2, "name": None, "type": "snapshot", "architecture": "x86", "disk_size": 80}
        )
        lists: dict[str, list[Any]] = {
            "servers": self.servers,
            "server_types": [TYPE, {**TYPE, "name": "cax11", "architecture": "arm"}, full, retired],
            "images": self.images,
            "ssh_keys": [{"id": 2323, "name": "My key", "fingerprint": "b7:2f"}],
            "networks": [{"id": 4711, "name": "mynet", "ip_range": "10.0.0.0/16"}],
            "firewalls": [{"id": 7, "name": "nodes"}],
            "locations": [{"id": 1, "name": "fsn1"}],
        }

        def one(request: httpx2.Request, match: re.Match[str]) -> Any:
            found = [row for row in lists[f"{match[1]}s"] if row["id"] == int(match[2])]
            return {match[1]: found[0]} if found else error_response(404, "not_found")

        def page(request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
            asked, number = request.url.params, int(request.url.params.get("page", 1))
            rows = [
                row
                for row in lists[match[1]]
                if all(asked.get(key) in (None, row.get(key)) for key in ("name", "architecture", "type", "status"))
            ]
            if "label_selector" in asked:
                key, _, value = asked["label_selector"].partition("==")
                rows = [row for row in rows if row["labels"].get(key) == value]
            after = number + 1 if number < len(rows) else None
            return {match[1]: rows[number - 1 : number], "meta": {"pagination": {"page": number, "next_page": after}}}

        super().__init__(
            {
                "GET /v1/(servers|server_types|images|ssh_keys|networks|locations)": page,
                "GET /v1/pricing": lambda request, match: {"pricing": {"currency": "EUR"}},
                "POST /v1/servers": self._create,
                r"GET /v1/(image|network|firewall)s/(\d+)": one,
                r"GET /v1/actions/(\d+)": self._poll_action,
                r"DELETE /v1/servers/(\d+)": self._delete,
                r"POST /v1/servers/(\d+)/actions/(poweron|shutdown)": lambda request, match: {"action": {"id": 1}},
            }
        )

    def _create(self, request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
        body = json.loads(request.content)
        made = {
            **SERVER,
            "id": next(self._ids),
            "name": body["name"],
            "labels": body["labels"],
            "status": "initializing",
        }
        self.servers.append(made)
        commands = ["create_server", *(["attach_to_network"] if "networks" in body else []), "start_server"]
        first, *others = map(self._begin, commands)
        return httpx2.Response(201, json={"server": made, "action": first, "next_actions": others})

    def _begin(self, command: str) -> dict[str, Any]:
        self._actions.append({"id": len(self._actions), "command": command, "status": "running", "error": None})
        return self._actions[-1]

    def _poll_action(self, request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
        action = self._actions[int(match[1])]
        failed = {"status": "error", "error": {"code": "action_failed", "message": "Action failed"}}
        return {"action": {**action, **(failed if action["command"] == self.failing else {"status": "success"})}}

    def _delete(self, request: httpx2.Request, match: re.Match[str]) -> dict[str, Any]:
        self.servers[:] = [server for server in self.servers if server["id"] != int(match[1])]
        return {"action": self._begin("delete_server")}


@pytest.fixture
def server() -> Servers:
    return Servers()


@pytest.fixture
async def driver(server: Servers) -> AsyncIterator[Hetzner]:
    provider = CloudProvider(name="h", provider_type="hetzner", region="fsn1", secret="t", endpoint=URL)
    async with server.api(parse_fault) as api:
        yield Hetzner(provider, api)


async def test_a_machine_is_created_and_deleted(server: Servers, driver: Hetzner) -> None:
    await driver.check()
    made = await driver.create(
        make_instance_request(instance_type="cax11", network="4711", ssh_keys=["2323", "My key"], firewalls=["7"])
    )
    body = dict(server.asked)["POST /v1/servers"]
    assert (body["ssh_keys"], body["networks"], body["firewalls"]) == ([2323, "My key"], [4711], [{"firewall": 7}])
    assert (body["location"], body["image"]) == ("fsn1", 132)
    (found,) = await driver.instances(OPERATION)
    assert (found.id, found.cluster, found.tags, found.state) == (made.id, "c1", {}, "pending")
    assert (found.public_ip, found.private_ip) == ("1.2.3.4", "10.1.1.5")
    assert [each.id for each in await driver.instances()] == ["42", "43", "50"], "all pages of the location"
    await driver.stop(found)
    await driver.start(found)
    await driver.delete(found)
    assert server.asked[-1][0] == "DELETE /v1/servers/50"


@pytest.mark.parametrize("command", ["create_server", "attach_to_network", "start_server"])
async def test_a_creation_can_fail_after_its_response(server: Servers, driver: Hetzner, command: str) -> None:
    server.failing = command
    with pytest.raises(BrokenMachine, match=rf"{command} failed: Action failed \(action_failed\)") as raised:
        await driver.create(make_instance_request(instance_type="cx11", network="4711"))
    assert raised.value.instance.id == "50"


async def test_machine_types_and_networks_are_listed(driver: Hetzner) -> None:
    types = await driver.types()
    assert [(kind.name, kind.architecture, kind.hourly_price, kind.currency) for kind in types] == [
        ("cx11", "amd64", 1.0, "EUR"),
        ("cax11", "arm64", 1.0, "EUR"),
    ]
    assert [network.id for network in await driver.networks()] == ["4711"]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"instance_type": "huge"}, "instance_type: Hetzner has no 'huge'"),
        ({"disk_size_gb": 26}, "disk_size_gb: 'cx11' has a disk of 25 GB"),
        ({"ssh_keys": ["none"]}, "ssh_keys: Hetzner has no 'none'"),
        ({"network": "mynet"}, "network: expected a numeric"),
        ({"instance_type": "cx99"}, "instance_type: 'cx99' is not available in fsn1"),
        ({"instance_type": "cx22"}, "instance_type: 'cx22' is not available in fsn1"),
        ({"image": "132"}, "image: '132' is for arm, but 'cx11' has x86"),
        ({"image": "2"}, "instance_type: the image needs a disk of 80 GB, got 25 GB"),
        ({"image": "plan9"}, "image: Hetzner has no 'plan9' for 'cx11'"),
    ],
)
async def test_a_dry_run_finds_invalid_settings(driver: Hetzner, change: dict[str, Any], expected: str) -> None:
    await driver.perform_dry_run(make_instance_request(instance_type="cx11"))
    with pytest.raises(CloudRefusal, match=expected):
        await driver.perform_dry_run(make_instance_request(**{"instance_type": "cx11", **change}))


def error_response(status: int, code: str, **headers: str) -> httpx2.Response:
    return httpx2.Response(status, json={"error": {"code": code, "message": "words"}}, headers=headers)


async def test_conflicts_are_retried_and_limit_errors_are_not(
    server: Servers, driver: Hetzner, autojump_clock: trio.testing.MockClock
) -> None:
    # When all requests of the hour are free again, which is long after the next one is.
    full = {"RateLimit-Remaining": "0", "RateLimit-Reset": str(int(time.time()) + 3600)}
    server.next = [error_response(409, "conflict"), error_response(429, "rate_limit_exceeded", **full)]
    assert len(await driver.instances()) == 2
    server.next = [error_response(403, "resource_limit_exceeded")]
    with pytest.raises(CloudRefusal, match=r"words \(resource_limit_exceeded\)"):
        await driver.create(make_instance_request(image="1"))
    server.next = [error_response(409, "conflict")]
    with pytest.raises(CloudAway) as raised:
        await driver.create(make_instance_request(image="1"))
    assert raised.value.refused, "the server was not created"
    server.next = [httpx2.ReadTimeout("")]
    with pytest.raises(CloudAway) as raised:
        await driver.create(make_instance_request(image="1"))
    assert not raised.value.refused, "the server may exist"
