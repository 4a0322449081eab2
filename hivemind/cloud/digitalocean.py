"""The cloud driver for DigitalOcean.

https://docs.digitalocean.com/reference/api/
"""

import ipaddress
import re
import time
from collections.abc import Collection, Mapping
from typing import Any
from urllib.parse import quote

import httpx2
import structlog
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
from hivemind.cloud.driver import CLUSTER_TAG, OPERATION_TAG, InstanceRequest
from hivemind.cloud.http_client import ProviderErrorResponse, ProviderHttpClient, parse_json_object

log = structlog.get_logger()
_STATES: Mapping[str, InstanceState] = {"new": "pending", "active": "running", "off": "stopped", "archive": "stopped"}
_TAG = re.compile(r"[A-Za-z0-9:_-]{1,255}")


def parse_fault(answer: httpx2.Response) -> ProviderErrorResponse:
    error = parse_json_object(answer)
    # The Unix time at which the oldest request of the last hour stops counting towards the rate limit.
    reset = answer.headers.get("ratelimit-reset", "")
    return ProviderErrorResponse(
        f"{error.get('message', answer.text)} ({error.get('id', answer.status_code)})",
        # A droplet or an address allows only one action at a time.
        throttled=answer.status_code == 422 and "pending event" in answer.text,
        pause_s=max(0.0, float(reset) - time.time()) if reset.isdecimal() and answer.status_code == 429 else 0.0,
    )


class DigitalOcean:
    """The DigitalOcean implementation of `Driver` and `AddressDriver`.

    DigitalOcean's tags are plain strings, so a tag with a value is stored as ``key:value``.
    """

    def __init__(self, provider: CloudProvider, api: ProviderHttpClient) -> None:
        self._region = provider.region
        self._url = (provider.endpoint or "https://api.digitalocean.com").rstrip("/") + "/v2"
        self._api = api

    async def check(self) -> None:
        regions = [region["slug"] for region in await self._fetch_all_pages("regions", "regions", {})]
        if self._region not in regions:
            raise CloudRefusal(f"region: DigitalOcean has no {self._region!r}; there are: {', '.join(sorted(regions))}")

    async def instances(self, operation: str = "") -> list[Instance]:
        asked = {"tag_name": f"{OPERATION_TAG}:{operation}"} if operation else {}
        found = await self._fetch_all_pages("droplets", "droplets", asked)
        if not (operation and found):
            # GPU droplets need a separate request, which cannot filter by tag.
            found += await self._fetch_all_pages("droplets", "droplets", {"type": "gpus"})
        droplets = map(_parse_instance, found)
        return [each for each in droplets if each.region == self._region and operation in ("", each.operation)]

    async def create(self, order: InstanceRequest) -> Instance:
        body = self._make_create_body(order)
        image = order.image or (await self._find_image(order))["slug"]
        body["image"] = int(image) if image.isdecimal() else image
        answer = await self._api.json("POST", f"{self._url}/droplets", body=body, repeat=False)
        return _parse_instance(answer["droplet"])

    async def perform_dry_run(self, order: InstanceRequest) -> None:
        self._make_create_body(order)
        sizes = [
            size for size in await self._fetch_all_pages("sizes", "sizes", {}) if size["slug"] == order.instance_type
        ]
        dry_run.check_type_and_keys(
            "DigitalOcean",
            self._region,
            order,
            disk_gb=sizes[0]["disk"] if sizes else None,
            here=any(size["available"] and self._region in size["regions"] for size in sizes),
            ssh_keys={text for key in await self.ssh_keys() for text in (key.id, key.fingerprint)},
        )
        image = await self._find_image(order)
        if not self._is_image_available(image):
            raise CloudRefusal(f"image: {order.image!r} is not available in {self._region}")
        dry_run.check_image_fits_disk(order, image_gb=image.get("min_disk_size") or 0, type_gb=sizes[0]["disk"])
        if order.network and all(network.id != order.network for network in await self.networks()):
            raise CloudRefusal(f"network: DigitalOcean has no {order.network!r} in {self._region}")

    async def delete(self, instance: Instance) -> None:
        await self._api.json("DELETE", f"{self._url}/droplets/{instance.id}")
        if not instance.operation:
            return
        try:
            # Delete the operation's tag too, because unused tags stay in the account.
            await self._api.json("DELETE", f"{self._url}/tags/{OPERATION_TAG}:{instance.operation}")
        except CloudRefusal as error:
            log.info("cloud_tag_left", provider="DigitalOcean", operation=instance.operation, reason=str(error))

    async def start(self, instance: Instance) -> None:
        await self._run_droplet_action(instance, "power_on")

    async def stop(self, instance: Instance) -> None:
        await self._run_droplet_action(instance, "shutdown")

    async def types(self) -> list[InstanceType]:
        return [
            InstanceType(
                name=size["slug"],
                cpu_cores=float(size["vcpus"]),
                memory_bytes=size["memory"] << 20,
                disk_bytes=size["disk"] * 10**9,
                hourly_price=round(float(size["price_hourly"]), 5),
                currency="USD",
            )
            for size in await self._fetch_all_pages("sizes", "sizes", {})
            if size["available"] and self._region in size["regions"]
        ]

    async def ssh_keys(self) -> list[SshKey]:
        return [
            SshKey(id=str(key["id"]), name=key["name"], fingerprint=key["fingerprint"])
            for key in await self._fetch_all_pages("account/keys", "ssh_keys", {})
        ]

    async def networks(self) -> list[CloudNetwork]:
        return [
            CloudNetwork(id=network["id"], name=network["name"], range=network["ip_range"])
            for network in await self._fetch_all_pages("vpcs", "vpcs", {})
            if network["region"] == self._region
        ]

    async def find_address(self, address: str) -> ProviderAddress:
        try:
            answer = await self._api.json("GET", self._make_reserved_ip_url(address))
        except CloudMissing as error:
            raise CloudMissing(f"the team at DigitalOcean has no reserved IP {address}; reserve one first") from error
        found = answer["reserved_ipv6" if ":" in address else "reserved_ip"]
        return ProviderAddress(
            id=address,
            address=address,
            area=found["region_slug"] if ":" in address else found["region"]["slug"],
            host_id=str((found.get("droplet") or {}).get("id") or ""),
            is_moving=bool(found.get("locked")),
            is_exclusive=True,
        )

    async def list_hosts(self, address: ProviderAddress) -> list[CandidateHost]:
        path, key = ("reserved_ipv6", "reserved_ipv6s") if ":" in address.address else ("reserved_ips",) * 2
        reserved: dict[int, set[str]] = {}
        for each in await self._fetch_all_pages(path, key, {}):
            reserved.setdefault((each.get("droplet") or {}).get("id", 0), set()).add(_normalize_ip_address(each["ip"]))
        droplets = await self._fetch_all_pages("droplets", "droplets", {})
        droplets += await self._fetch_all_pages("droplets", "droplets", {"type": "gpus"})
        return [_make_floating_ip_host(droplet, address, reserved.get(droplet["id"], set())) for droplet in droplets]

    async def assign_address(self, address: ProviderAddress, host: CandidateHost) -> None:
        url = f"{self._make_reserved_ip_url(address.address)}/actions"
        if ":" in address.address and address.host_id:
            # DigitalOcean guarantees one-step reassignment only for IPv4.
            await self._api.json("POST", url, body={"type": "unassign"})
            while (await self.find_address(address.address)).host_id:  # noqa: ASYNC110 - it sends no event
                await trio.sleep(1.0)
        await self._api.json("POST", url, body={"type": "assign", "droplet_id": int(host.id)})

    def _make_reserved_ip_url(self, address: str) -> str:
        return f"{self._url}/{'reserved_ipv6' if ':' in address else 'reserved_ips'}/{address}"

    async def _find_image(self, order: InstanceRequest) -> Any:
        """Return the requested image, or else the region's newest Debian. All droplet types are x86-64."""
        if order.image:
            with dry_run.convert_not_found_to_refusal("DigitalOcean", "image", order.image):
                return (await self._api.json("GET", f"{self._url}/images/{quote(order.image, safe='')}"))["image"]
        found = await self._fetch_all_pages("images", "images", {"type": "distribution"})
        offered = {image["slug"] or "": image for image in found if self._is_image_available(image)}
        pattern = r"debian-(\d+)-x64"
        slug = default_os_image.choose_newest_image(
            offered, pattern, provider="DigitalOcean", instance_type=order.instance_type
        )
        return offered[slug]

    def _is_image_available(self, image: Mapping[str, Any]) -> bool:
        return image["status"] == "available" and self._region in image["regions"]

    async def _run_droplet_action(self, instance: Instance, kind: str) -> None:
        await self._api.json("POST", f"{self._url}/droplets/{instance.id}/actions", body={"type": kind})

    async def _fetch_all_pages(self, path: str, key: str, asked: Mapping[str, str]) -> list[Any]:
        found: list[Any] = []
        page = 1
        while True:
            params = {**asked, "page": str(page), "per_page": "200"}
            answer = await self._api.json("GET", f"{self._url}/{path}", params=params)
            found += answer[key] or ()
            if not answer[key] or len(found) >= answer["meta"]["total"]:
                return found
            page += 1

    def _make_create_body(self, order: InstanceRequest) -> dict[str, Any]:
        if order.zone:
            raise CloudRefusal("zone: expected none, because DigitalOcean's regions have no zones")
        own = {CLUSTER_TAG: order.cluster, OPERATION_TAG: order.operation}
        tags = [f"{key}:{value}" if value else key for key, value in {**order.tags, **own}.items()]
        for tag in tags:
            if _TAG.fullmatch(tag) is None:
                raise CloudRefusal(f"tags: DigitalOcean takes letters, digits, `_`, `-` and `:`, got {tag!r}")
        body: dict[str, Any] = {
            "name": order.name,
            "region": self._region,
            "size": order.instance_type,
            "ssh_keys": [int(key) if key.isdecimal() else key for key in order.ssh_keys],
            # A firewall applies to the droplets that have its tag.
            "tags": [*tags, *order.firewalls],
            "user_data": order.user_data,
        }
        return {**body, "vpc_uuid": order.network} if order.network else body


def _normalize_ip_address(address: str) -> str:
    return str(ipaddress.ip_address(address))


def _make_floating_ip_host(
    droplet: Mapping[str, Any], address: ProviderAddress, reserved: Collection[str]
) -> CandidateHost:
    """Convert a droplet to a `CandidateHost`, a possible target for the floating address.

    `reserved` contains the droplet's reserved IPs of the same IP version as `address`. The API lists them among the
    droplet's public addresses.
    """
    networks, region = droplet.get("networks") or {}, droplet["region"]["slug"]
    listed = [*(networks.get("v4") or ()), *(networks.get("v6") or ())]
    public = [_normalize_ip_address(each["ip_address"]) for each in listed if each["type"] == "public"]
    obstacle = ""
    if region != address.area:
        obstacle = f"its droplet is in {region}, and the address in {address.area}"
    elif others := sorted(set(reserved) - {address.address}):
        obstacle = f"its droplet has the reserved IP {others[0]}, and can have only one"
    elif ":" in address.address and not networks.get("v6"):
        obstacle = "its droplet has no IPv6"
    return CandidateHost(
        id=str(droplet["id"]),
        name=droplet["name"],
        is_stopped=_STATES.get(droplet["status"]) == "stopped",
        public=tuple(each for each in public if each not in reserved),
        private=tuple(each["ip_address"] for each in listed if each["type"] == "private"),
        delivered_to="" if ":" in address.address else "its anchor IP",
        obstacle=obstacle,
    )


def _parse_instance(droplet: Mapping[str, Any]) -> Instance:
    tags = dict(tag.partition(":")[::2] for tag in droplet.get("tags") or ())
    addresses = {each["type"]: each["ip_address"] for each in (droplet.get("networks") or {}).get("v4", ())}
    return Instance(
        id=str(droplet["id"]),
        name=droplet["name"],
        region=droplet["region"]["slug"],
        instance_type=droplet["size_slug"],
        public_ip=addresses.get("public", ""),
        private_ip=addresses.get("private", ""),
        state=_STATES.get(droplet["status"], "unknown"),
        created_at=droplet["created_at"],
        cluster=tags.pop(CLUSTER_TAG, ""),
        operation=tags.pop(OPERATION_TAG, ""),
        tags=tags,
    )
