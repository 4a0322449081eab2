"""The cloud driver for Google Compute Engine.

https://cloud.google.com/compute/docs/reference/rest/v1
"""

import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from uuid import UUID

import httpx2
import trio

from api.interfaces.cloud_types import (
    CloudAway,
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
from hivemind.cloud.driver import CLUSTER_TAG, OPERATION_TAG, InstanceRequest, mark_creation_unknown_on_error
from hivemind.cloud.http_client import ProviderErrorResponse, ProviderHttpClient, parse_json_object

_DEBIAN_PROJECT = "debian-cloud"
"""The project that publishes Debian's images."""
_FAMILIES = {"amd64": r"debian-(\d+)", "arm64": r"debian-(\d+)-arm64"}
_IMAGE = re.compile(r"(?:(?:.*/)?projects/(?P<project>[^/]+)/)?(?P<path>global/images/(?:family/)?[a-z0-9-]+)")
_ARCHITECTURES = {"X86_64": "amd64", "ARM64": "arm64"}
_HYPERDISK_SINCE = 4
"""From this generation on, machine series such as n4 and c4a can boot only from Hyperdisk."""
_STATES: Mapping[str, InstanceState] = {
    "PROVISIONING": "pending",
    "STAGING": "pending",
    "RUNNING": "running",
    "STOPPING": "stopping",
    "SUSPENDING": "stopping",
    "TERMINATED": "stopped",
    "SUSPENDED": "stopped",
}
_LABEL_KEY = re.compile(r"[a-z][a-z0-9_-]{0,62}")
_LABEL_VALUE = re.compile(r"[a-z0-9_-]{0,63}")
_USER = "hivemind"
"""The user for SSH logins, who may use sudo. Google's images do not allow root logins."""
_ALL_SCOPES = "https://www.googleapis.com/auth/cloud-platform"
"""The broadest OAuth scope, so that only the service account's roles limit what it may do."""
_POLL_INTERVAL_S = 2.0
_CREATE_TIMEOUT_S = 300.0


def parse_fault(answer: httpx2.Response) -> ProviderErrorResponse:
    error = parse_json_object(answer).get("error") or {}
    reasons = {each.get("reason", "") for each in error.get("errors", ())}
    throttled = bool(reasons & {"rateLimitExceeded", "userRateLimitExceeded"})
    return ProviderErrorResponse(str(error.get("message", answer.text)), throttled=throttled)


class GcpDriver:
    """The Google Compute Engine implementation of `Driver`.

    `project` is a function that returns the project ID of the credentials.
    """

    def __init__(self, provider: CloudProvider, api: ProviderHttpClient, project: Callable[[], Awaitable[str]]) -> None:
        self._provider = provider
        self._region = provider.region
        self._api = api
        self._project = project

    async def check(self) -> None:
        await self._list_zones()

    async def instances(self, operation: str = "") -> list[Instance]:
        asked = {"filter": f'labels.{OPERATION_TAG}="{operation}"'} if operation else {}
        found = []
        for page in await self._fetch_pages("aggregated/instances", asked):
            for place, part in page.get("items", {}).items():
                if place.removeprefix("zones/").rpartition("-")[0] == self._region:
                    found += [self._parse_instance(item) for item in part.get("instances", ())]
        return found

    async def create(self, order: InstanceRequest) -> Instance:
        zone, kind = await self._choose_zone(order)
        body = self._make_create_body(order, zone, order.image or await self._find_debian_image(order, kind))
        path = f"zones/{zone}/instances"
        # The request ID makes the call idempotent.
        asked = {"requestId": str(UUID(order.operation))}
        operation = await self._api.json(
            "POST", await self._make_project_url(path), params=asked, body=body, repeat=False
        )
        with mark_creation_unknown_on_error():
            failure = await self._await_operation(operation, zone)
            if not failure:
                return self._parse_instance(
                    await self._api.json("GET", await self._make_project_url(f"{path}/{order.name}"))
                )
        raise CloudRefusal(f"Google: {failure}")

    async def perform_dry_run(self, order: InstanceRequest) -> None:
        """Simulate a dry run by looking up the resources that `order` names, since Google has no dry runs."""
        zone, kind = await self._choose_zone(order)
        source = order.image or await self._find_debian_image(order, kind)
        self._make_create_body(order, zone, source)
        named = _IMAGE.fullmatch(source)
        if named is None:
            raise CloudRefusal(f"image: expected projects/PROJECT/global/images/[family/]NAME, got {source!r}")
        with dry_run.convert_not_found_to_refusal("Google", "image", source):
            image = await self._api.json("GET", await self._make_project_url(named["path"], named["project"] or ""))
        if _is_type_or_image_retired(image):
            raise CloudRefusal(f"image: Google has retired {source!r}")
        of_image = _ARCHITECTURES.get(image.get("architecture", ""), "")
        dry_run.check_image_matches_architecture(order, of_image=of_image, of_type=_get_machine_type_architecture(kind))
        dry_run.check_image_fits_disk(order, image_gb=int(image.get("diskSizeGb", 0)))
        network = f"regions/{self._region}/subnetworks/{order.network}" if order.network else "global/networks/default"
        with dry_run.convert_not_found_to_refusal("Google", "network", order.network or "default"):
            await self._api.json("GET", await self._make_project_url(network))

    async def delete(self, instance: Instance) -> None:
        await self._api.json("DELETE", await self._make_project_url(f"zones/{instance.zone}/instances/{instance.name}"))

    async def start(self, instance: Instance) -> None:
        await self._api.json(
            "POST", await self._make_project_url(f"zones/{instance.zone}/instances/{instance.name}/start")
        )

    async def stop(self, instance: Instance) -> None:
        await self._api.json(
            "POST", await self._make_project_url(f"zones/{instance.zone}/instances/{instance.name}/stop")
        )

    async def types(self) -> list[InstanceType]:
        """Return the machine types that are available in at least one zone of the region."""
        found = {}
        for zone in await self._list_zones():
            for page in await self._fetch_pages(f"zones/{zone}/machineTypes", {}):
                for item in page.get("items", ()):
                    if _is_type_or_image_retired(item):
                        continue
                    found[item["name"]] = InstanceType(
                        name=item["name"],
                        cpu_cores=float(item["guestCpus"]),
                        memory_bytes=item["memoryMb"] << 20,
                        architecture=_get_machine_type_architecture(item),
                    )
        return list(found.values())

    async def ssh_keys(self) -> list[SshKey]:
        """Return the project-wide SSH keys, which all of the project's machines accept."""
        metadata = (await self._api.json("GET", await self._make_project_url(""))).get("commonInstanceMetadata", {})
        keys = next((item["value"] for item in metadata.get("items", ()) if item["key"] == "ssh-keys"), "")
        return [SshKey(id=line.partition(":")[2], name=line.partition(":")[0]) for line in keys.splitlines() if line]

    async def networks(self) -> list[CloudNetwork]:
        pages = await self._fetch_pages(f"regions/{self._region}/subnetworks", {})
        return [
            CloudNetwork(id=item["name"], name=item["name"], range=item["ipCidrRange"])
            for page in pages
            for item in page.get("items", ())
        ]

    # -- requests

    async def _make_project_url(self, path: str, project: str = "") -> str:
        base = (self._provider.endpoint or "https://compute.googleapis.com").rstrip("/")
        project = project or self._provider.project or await self._project()
        return f"{base}/compute/v1/projects/{project}/{path}".rstrip("/")

    async def _fetch_pages(self, path: str, asked: Mapping[str, str], project: str = "") -> list[Any]:
        pages: list[Any] = []
        token = ""
        while True:
            params = {**asked, "maxResults": "500", **({"pageToken": token} if token else {})}
            pages.append(await self._api.json("GET", await self._make_project_url(path, project), params=params))
            token = pages[-1].get("nextPageToken", "")
            if not token:
                return pages

    async def _list_zones(self) -> list[str]:
        region = await self._api.json("GET", await self._make_project_url(f"regions/{self._region}"))
        return sorted(_get_last_url_segment(zone) for zone in region["zones"])

    async def _await_operation(self, operation: Mapping[str, Any], zone: str) -> str:
        """Wait for a Google operation to finish. Return its errors, such as an exhausted quota, or "" on success."""
        url = await self._make_project_url(f"zones/{zone}/operations/{operation['name']}")
        deadline = trio.current_time() + _CREATE_TIMEOUT_S
        while operation["status"] != "DONE":
            if trio.current_time() > deadline:
                raise CloudAway("Google: the machine is not created yet")
            await trio.sleep(_POLL_INTERVAL_S)
            operation = await self._api.json("GET", url)
        errors = (operation.get("error") or {}).get("errors") or ()
        return "; ".join(f"{error.get('message', '')} ({error.get('code', '')})" for error in errors)

    async def _choose_zone(self, order: InstanceRequest) -> tuple[str, Mapping[str, Any]]:
        """Choose a zone that offers the requested machine type, and return the zone and the type.

        Every retry of the same request gets the same zone. Raises CloudRefusal.
        """
        zones = await self._list_zones()
        if order.zone and order.zone not in zones:
            raise CloudRefusal(f"zone: {self._region} has no {order.zone!r}; there are: {', '.join(zones)}")
        kinds = {}
        for zone in zones:
            try:
                kind = await self._api.json(
                    "GET", await self._make_project_url(f"zones/{zone}/machineTypes/{order.instance_type}")
                )
            except CloudMissing:
                continue
            if not _is_type_or_image_retired(kind):
                kinds[zone] = kind
        if not kinds:
            raise CloudRefusal(f"instance_type: {order.instance_type!r} is not available in {self._region}")
        if order.zone and order.zone not in kinds:
            raise CloudRefusal(f"zone: {order.zone} has no {order.instance_type!r}; it is in: {', '.join(kinds)}")
        # Avoid AI zones such as us-central1-ai1a, which must be enabled for the project first.
        choices = [zone for zone in kinds if len(zone.rpartition("-")[2]) == 1] or [*kinds]
        zone = order.zone or choices[UUID(order.operation).int % len(choices)]
        return zone, kinds[zone]

    async def _find_debian_image(self, order: InstanceRequest, kind: Mapping[str, Any]) -> str:
        """Return the path of the newest Debian image family for the machine type's architecture."""
        pages = await self._fetch_pages("global/images", {"filter": "deprecated.state != DEPRECATED"}, _DEBIAN_PROJECT)
        families = {
            item.get("family", "")
            for page in pages
            for item in page.get("items", ())
            if not _is_type_or_image_retired(item)
        }
        pattern = _FAMILIES[_get_machine_type_architecture(kind)]
        family = default_os_image.choose_newest_image(
            families, pattern, provider="Google", instance_type=order.instance_type
        )
        return f"projects/{_DEBIAN_PROJECT}/global/images/family/{family}"

    def _make_create_body(self, order: InstanceRequest, zone: str, image: str) -> dict[str, Any]:
        for key, value in order.tags.items():
            if _LABEL_KEY.fullmatch(key) is None or _LABEL_VALUE.fullmatch(value) is None:
                raise CloudRefusal(
                    f"tags: Google takes lowercase letters, digits, `_` and `-`, got {f'{key}={value}'!r}"
                )
        disk: dict[str, Any] = {
            "sourceImage": image,
            "diskType": f"zones/{zone}/diskTypes/{_choose_boot_disk_type(order.instance_type)}",
        }
        if order.disk_size_gb:
            disk["diskSizeGb"] = str(order.disk_size_gb)
        interface: dict[str, Any] = {"accessConfigs": [{"type": "ONE_TO_ONE_NAT", "name": "External NAT"}]}
        if order.network:
            interface["subnetwork"] = f"regions/{self._region}/subnetworks/{order.network}"
        # Google's Debian images have no cloud-init. Google's own agent runs the startup script on every boot.
        metadata = {"startup-script": order.script, "ssh-keys": "\n".join(f"{_USER}:{key}" for key in order.ssh_keys)}
        body = {
            "name": order.name,
            "machineType": f"zones/{zone}/machineTypes/{order.instance_type}",
            "disks": [{"boot": True, "autoDelete": True, "initializeParams": disk}],
            "networkInterfaces": [interface],
            "labels": {**order.tags, CLUSTER_TAG: order.cluster, OPERATION_TAG: order.operation},
            "metadata": {"items": [{"key": key, "value": value} for key, value in metadata.items() if value]},
            "tags": {"items": list(order.firewalls)},
        }
        if order.role:
            body["serviceAccounts"] = [{"email": order.role, "scopes": [_ALL_SCOPES]}]
        return body

    def _parse_instance(self, item: Mapping[str, Any]) -> Instance:
        labels = dict(item.get("labels") or {})
        interface = (item.get("networkInterfaces") or [{}])[0]
        return Instance(
            id=str(item["id"]),
            name=item["name"],
            region=self._region,
            zone=_get_last_url_segment(item["zone"]),
            instance_type=_get_last_url_segment(item["machineType"]),
            public_ip=(interface.get("accessConfigs") or [{}])[0].get("natIP", ""),
            private_ip=interface.get("networkIP", ""),
            state=_STATES.get(item["status"], "unknown"),
            created_at=item.get("creationTimestamp", ""),
            cluster=labels.pop(CLUSTER_TAG, ""),
            operation=labels.pop(OPERATION_TAG, ""),
            tags=labels,
        )


def _get_machine_type_architecture(kind: Mapping[str, Any]) -> str:
    return _ARCHITECTURES.get(kind.get("architecture", ""), "amd64")


def _is_type_or_image_retired(item: Mapping[str, Any]) -> bool:
    """Return whether a listed machine type or image can no longer be used. DEPRECATED only causes a warning."""
    return (item.get("deprecated") or {}).get("state") in ("OBSOLETE", "DELETED")


def _choose_boot_disk_type(instance_type: str) -> str:
    """Choose the boot disk type.

    Google's default, a magnetic disk, is slow, and newer machine series reject it.
    """
    generation = re.match(r"[a-z]+(\d+)", instance_type)
    is_new = generation is not None and int(generation[1]) >= _HYPERDISK_SINCE
    return "hyperdisk-balanced" if is_new else "pd-balanced"


def _get_last_url_segment(url: str) -> str:
    return url.rpartition("/")[2]
