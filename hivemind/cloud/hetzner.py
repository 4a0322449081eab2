"""The cloud driver for Hetzner Cloud.

https://docs.hetzner.cloud/reference/cloud
"""

import ipaddress
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

import httpx2
import trio

from api.interfaces.cloud_types import (
    CloudMissing,
    CloudNetwork,
    CloudRefusal,
    Instance,
    InstanceState,
    InstanceType,
    SshKey,
)
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud import default_os_image, dry_run
from hivemind.cloud.addresses.driver import CandidateHost, ProviderAddress
from hivemind.cloud.driver import (
    CLUSTER_TAG,
    OPERATION_TAG,
    BrokenMachine,
    InstanceRequest,
    mark_creation_unknown_on_error,
)
from hivemind.cloud.http_client import ProviderErrorResponse, ProviderHttpClient, parse_json_object

_POLL_INTERVAL_S = 3.0
_CREATE_TIMEOUT_S = 300.0
_ASSIGN_TIMEOUT_S = 8.0
_STATES: Mapping[str, InstanceState] = {
    "initializing": "pending",
    "starting": "pending",
    "running": "running",
    "stopping": "stopping",
    "off": "stopped",
    "deleting": "deleting",
}
_THROTTLED = frozenset({"rate_limit_exceeded", "conflict", "locked"})
"""The error codes that allow a retry.

`conflict` means that a concurrent request changed the resource, and this request had no effect.
"""


def parse_fault(answer: httpx2.Response) -> ProviderErrorResponse:
    error = parse_json_object(answer).get("error") or {}
    code = error.get("code", "")
    return ProviderErrorResponse(f"{error.get('message', answer.text)} ({code})", throttled=code in _THROTTLED)


class Hetzner:
    """The Hetzner implementation of `Driver` and `AddressDriver`.

    The region is a Hetzner location, which has no zones.
    """

    def __init__(self, provider: CloudProvider, api: ProviderHttpClient) -> None:
        self._region = provider.region
        self._url = (provider.endpoint or "https://api.hetzner.cloud").rstrip("/") + "/v1"
        self._api = api

    async def check(self) -> None:
        found = await self._api.json("GET", f"{self._url}/locations", params={"name": self._region})
        if not found["locations"]:
            raise CloudRefusal(f"region: Hetzner has no location {self._region!r}")

    async def instances(self, operation: str = "") -> list[Instance]:
        asked = {"label_selector": f"{OPERATION_TAG}=={operation}"} if operation else {}
        servers = [_parse_instance(server) for server in await self._fetch_all_pages("servers", asked)]
        return [server for server in servers if server.region == self._region]

    async def create(self, order: InstanceRequest) -> Instance:
        body = self._make_create_body(order)
        if order.image.isdecimal():
            body["image"] = int(order.image)
        else:
            body["image"] = (await self._find_image(order, await self._find_server_type(order)))["id"]
        answer = await self._api.json("POST", f"{self._url}/servers", body=body, repeat=False)
        instance = _parse_instance(answer["server"])
        # The response is preliminary: creating the server, attaching the network and starting may each still fail.
        with mark_creation_unknown_on_error():
            failure = await self._await_actions([answer["action"], *answer["next_actions"]])
        if failure:
            raise BrokenMachine(f"Hetzner: {failure}", instance)
        return instance

    async def perform_dry_run(self, order: InstanceRequest) -> None:
        self._make_create_body(order)
        kind = await self._find_server_type(order)
        dry_run.check_type_and_keys(
            "Hetzner",
            self._region,
            order,
            disk_gb=kind["disk"],
            here=self._is_type_available(kind),
            ssh_keys={text for key in await self.ssh_keys() for text in (key.id, key.name)},
        )
        image = await self._find_image(order, kind)
        dry_run.check_image_matches_architecture(order, of_image=image["architecture"], of_type=kind["architecture"])
        dry_run.check_image_fits_disk(order, image_gb=image["disk_size"], type_gb=kind["disk"])
        if order.network:
            with dry_run.convert_not_found_to_refusal("Hetzner", "network", order.network):
                await self._api.json("GET", f"{self._url}/networks/{order.network}")
        for firewall in order.firewalls:
            with dry_run.convert_not_found_to_refusal("Hetzner", "firewalls", firewall):
                await self._api.json("GET", f"{self._url}/firewalls/{firewall}")

    async def delete(self, instance: Instance) -> None:
        await self._api.json("DELETE", f"{self._url}/servers/{instance.id}")

    async def start(self, instance: Instance) -> None:
        await self._api.json("POST", f"{self._url}/servers/{instance.id}/actions/poweron")

    async def stop(self, instance: Instance) -> None:
        await self._api.json("POST", f"{self._url}/servers/{instance.id}/actions/shutdown")

    async def types(self) -> list[InstanceType]:
        currency = (await self._api.json("GET", f"{self._url}/pricing"))["pricing"]["currency"]
        kinds = await self._fetch_all_pages("server_types", {})
        return [
            InstanceType(
                name=kind["name"],
                cpu_cores=float(kind["cores"]),
                memory_bytes=int(kind["memory"] * (1 << 30)),
                disk_bytes=kind["disk"] * 10**9,
                architecture="arm64" if kind["architecture"] == "arm" else "amd64",
                hourly_price=float(price["price_hourly"]["net"]),
                currency=currency,
            )
            for kind in kinds
            if self._is_type_available(kind)
            for price in kind["prices"]
            if price["location"] == self._region
        ]

    async def ssh_keys(self) -> list[SshKey]:
        return [
            SshKey(id=str(key["id"]), name=key["name"], fingerprint=key["fingerprint"])
            for key in await self._fetch_all_pages("ssh_keys", {})
        ]

    async def networks(self) -> list[CloudNetwork]:
        return [
            CloudNetwork(id=str(network["id"]), name=network["name"], range=network["ip_range"])
            for network in await self._fetch_all_pages("networks", {})
        ]

    async def find_address(self, address: str) -> ProviderAddress:
        """Return the floating IP that contains `address`. An IPv6 floating IP is a whole /64 network."""
        wanted = ipaddress.ip_address(address)
        for found in await self._fetch_all_pages("floating_ips", {}):
            if wanted in ipaddress.ip_network(found["ip"], strict=False):
                if found["blocked"]:
                    raise CloudRefusal(f"Hetzner has blocked the floating IP {found['ip']}")
                return ProviderAddress(
                    id=str(found["id"]),
                    address=address,
                    area=found["home_location"]["network_zone"],
                    host_id=str(found["server"] or ""),
                    network=found["ip"] if "/" in found["ip"] else "",
                )
        raise CloudMissing(f"the project at Hetzner has no floating IP {address}; create one there first")

    async def list_hosts(self, address: ProviderAddress) -> list[CandidateHost]:
        return [_make_floating_ip_host(server, address) for server in await self._fetch_all_pages("servers", {})]

    async def assign_address(self, address: ProviderAddress, host: CandidateHost) -> None:
        url = f"{self._url}/floating_ips/{address.id}/actions/assign"
        answer = await self._api.json("POST", url, body={"server": int(host.id)})
        if failure := await self._await_actions([answer["action"]], within_s=_ASSIGN_TIMEOUT_S, look_s=1.0):
            raise CloudRefusal(f"Hetzner: {failure}")

    async def _fetch_all_pages(self, kind: str, asked: Mapping[str, str]) -> list[Any]:
        found: list[Any] = []
        page: int | None = 1
        while page is not None:
            params = {**asked, "page": str(page), "per_page": "50"}
            answer = await self._api.json("GET", f"{self._url}/{kind}", params=params)
            found += answer[kind]
            page = answer["meta"]["pagination"]["next_page"]
        return found

    async def _await_actions(
        self,
        actions: Sequence[Mapping[str, Any]],
        *,
        within_s: float = _CREATE_TIMEOUT_S,
        look_s: float = _POLL_INTERVAL_S,
    ) -> str:
        """Wait for Hetzner actions, and return the first error.

        Return "" if all succeed or still run after `within_s`.
        """
        deadline = trio.current_time() + within_s
        for action in actions:
            while action["status"] == "running" and trio.current_time() < deadline:
                action = (await self._api.json("GET", f"{self._url}/actions/{action['id']}"))["action"]
                if action["status"] == "running":
                    await trio.sleep(look_s)
            if action["status"] == "error":
                return f"{action['command']} failed: {action['error']['message']} ({action['error']['code']})"
        return ""

    def _is_type_available(self, kind: Mapping[str, Any]) -> bool:
        """Return whether a server type is available in this location.

        The API also lists retired and sold-out types.
        """
        place = next((place for place in kind["locations"] if place["name"] == self._region), None)
        if place is None or not place["available"]:
            return False
        end = (place.get("deprecation") or {}).get("unavailable_after")
        return end is None or datetime.fromisoformat(end) > datetime.now(UTC)

    async def _find_server_type(self, order: InstanceRequest) -> Any:
        kinds = await self._fetch_all_pages("server_types", {"name": order.instance_type})
        if not kinds:
            raise CloudRefusal(f"instance_type: Hetzner has no {order.instance_type!r}")
        return kinds[0]

    async def _find_image(self, order: InstanceRequest, kind: Mapping[str, Any]) -> Any:
        """Return the requested image, or else the newest Debian, for the server type's architecture.

        Images for different architectures share the same name.
        """
        if order.image.isdecimal():
            with dry_run.convert_not_found_to_refusal("Hetzner", "image", order.image):
                return (await self._api.json("GET", f"{self._url}/images/{order.image}"))["image"]
        fitting = {"architecture": kind["architecture"]}
        if order.image:
            named = await self._fetch_all_pages(
                "images", {**fitting, "name": order.image, "include_deprecated": "true"}
            )
            if not named:
                raise CloudRefusal(f"image: Hetzner has no {order.image!r} for {order.instance_type!r}")
            return named[0]
        systems = await self._fetch_all_pages("images", {**fitting, "type": "system", "status": "available"})
        offered = {image["name"]: image for image in systems}
        return offered[
            default_os_image.choose_newest_image(
                offered, r"debian-(\d+)", provider="Hetzner", instance_type=order.instance_type
            )
        ]

    def _make_create_body(self, order: InstanceRequest) -> dict[str, Any]:
        if order.zone:
            raise CloudRefusal("zone: expected none, because Hetzner's locations have no zones")
        body: dict[str, Any] = {
            "name": order.name,
            "server_type": order.instance_type,
            "location": self._region,
            "labels": {**order.tags, CLUSTER_TAG: order.cluster, OPERATION_TAG: order.operation},
            "user_data": order.user_data,
            "ssh_keys": [int(key) if key.isdecimal() else key for key in order.ssh_keys],
        }
        if order.network:
            body["networks"] = [_parse_numeric_id("network", order.network)]
        if order.firewalls:
            body["firewalls"] = [{"firewall": _parse_numeric_id("firewalls", firewall)} for firewall in order.firewalls]
        return body


def _parse_numeric_id(field: str, text: str) -> int:
    if not text.isdecimal():
        raise CloudRefusal(f"{field}: expected a numeric Hetzner ID, got {text!r}")
    return int(text)


def _make_floating_ip_host(server: Mapping[str, Any], address: ProviderAddress) -> CandidateHost:
    public = {version: ((server.get("public_net") or {}).get(f"ipv{version}") or {}).get("ip") for version in (4, 6)}
    version, zone = ipaddress.ip_address(address.address).version, server["location"]["network_zone"]
    obstacle = "" if public[version] else f"its server has no primary IPv{version} address, which a floating one needs"
    if zone != address.area:
        obstacle = f"its server is in the network zone {zone}, and the address in {address.area}"
    return CandidateHost(
        id=str(server["id"]),
        name=server["name"],
        is_stopped=server["status"] == "off",
        public=tuple(filter(None, public.values())),
        private=tuple(each["ip"] for each in server.get("private_net") or ()),
        macs=tuple(each["mac_address"].lower() for each in server.get("private_net") or ()),
        obstacle=obstacle,
    )


def _parse_instance(server: Mapping[str, Any]) -> Instance:
    labels = dict(server.get("labels") or {})
    private = server.get("private_net") or [{}]
    return Instance(
        id=str(server["id"]),
        name=server["name"],
        region=server["location"]["name"],
        instance_type=server["server_type"]["name"],
        public_ip=((server.get("public_net") or {}).get("ipv4") or {}).get("ip", ""),
        private_ip=private[0].get("ip", ""),
        state=_STATES.get(server["status"], "unknown"),
        created_at=server["created"],
        cluster=labels.pop(CLUSTER_TAG, ""),
        operation=labels.pop(OPERATION_TAG, ""),
        tags=labels,
    )
