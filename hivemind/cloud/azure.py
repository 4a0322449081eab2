"""The cloud driver for Azure, which uses the Azure Resource Manager API.

https://learn.microsoft.com/rest/api/compute/virtual-machines
"""

import base64
import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import httpx2
import structlog
import trio
lazy from cryptography.hazmat.primitives.asymmetric.rsa import generate_private_key
lazy from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from api.interfaces.cloud_types import CloudNetwork, CloudRefusal, Instance, InstanceState, InstanceType, SshKey
from consensus.model.cloud_provider import CloudProvider
from hivemind.cloud import default_os_image, dry_run
from hivemind.cloud.driver import (
    CLUSTER_TAG,
    OPERATION_TAG,
    BrokenMachine,
    InstanceRequest,
    mark_creation_unknown_on_error,
)
from hivemind.cloud.http_client import ProviderErrorResponse, ProviderHttpClient, parse_json_object

log = structlog.get_logger()
_COMPUTE_API_VERSION, _NETWORK_API_VERSION, _SKUS_API_VERSION, _GALLERIES_API_VERSION = (
    "2024-07-01",
    "2023-09-01",
    "2021-07-01",
    "2023-07-03",
)
_ID = re.compile(r"/subscriptions/.+", re.IGNORECASE)
_NEEDS_READER = "Sizes and images need the role Reader in the subscription"
_STATES: Mapping[str, InstanceState] = {
    "PowerState/starting": "pending",
    "PowerState/running": "running",
    "PowerState/stopping": "stopping",
    "PowerState/deallocating": "stopping",
    "PowerState/stopped": "stopped",
    "PowerState/deallocated": "stopped",
}
_USER = "hivemind"
_POLL_INTERVAL_S = 5.0
_CREATE_TIMEOUT_S = 300.0


def parse_fault(answer: httpx2.Response) -> ProviderErrorResponse:
    error = parse_json_object(answer).get("error") or {}
    if isinstance(error, str):
        return ProviderErrorResponse(f"{parse_json_object(answer).get('error_description', '')} ({error})")
    return ProviderErrorResponse(f"{error.get('message', answer.text)} ({error.get('code', answer.status_code)})")


class Azure:
    """The Azure implementation of `Driver`, which manages the VMs of one resource group.

    `subscription` is a function that returns the subscription ID of the credentials.
    """

    def __init__(
        self, provider: CloudProvider, api: ProviderHttpClient, subscription: Callable[[], Awaitable[str]]
    ) -> None:
        self._provider = provider
        self._region = provider.region.lower()
        self._api = api
        self._subscription = subscription

    async def check(self) -> None:
        await self._fetch_resource(await self._make_resource_group_path(), version="2021-04-01")
        if len(self._provider.firewalls) > 1:
            raise CloudRefusal("firewalls: Azure takes one network security group for a machine")
        await self._list_vm_sizes()

    async def instances(self, operation: str = "") -> list[Instance]:
        compute, network = (
            await self._make_resource_group_path("Microsoft.Compute"),
            await self._make_resource_group_path("Microsoft.Network"),
        )
        machines = [
            machine
            for machine in await self._fetch_all_pages(f"{compute}/virtualMachines", _COMPUTE_API_VERSION)
            if machine["location"].lower() == self._region
            and (not operation or (machine.get("tags") or {}).get(OPERATION_TAG) == operation)
        ]
        if not machines:
            return []
        powers = await self._list_power_states()
        addresses = {
            address["id"].lower(): address["properties"].get("ipAddress", "")
            for address in await self._fetch_all_pages(f"{network}/publicIPAddresses", _NETWORK_API_VERSION)
        }
        interfaces = {
            interface["id"].lower(): _get_interface_addresses(interface, addresses)
            for interface in await self._fetch_all_pages(f"{network}/networkInterfaces", _NETWORK_API_VERSION)
        }
        return [self._parse_instance(machine, powers, interfaces) for machine in machines]

    async def create(self, order: InstanceRequest) -> Instance:
        body = await self._make_create_body(order, await self._choose_image(order))
        url = await self._make_machine_url(order.name)
        # Without this header, the PUT would update an existing machine of the same name.
        headers = {"If-None-Match": "*"}
        machine = await self._api.json(
            "PUT", url, params={"api-version": _COMPUTE_API_VERSION}, body=body, headers=headers, repeat=False
        )
        deadline = trio.current_time() + _CREATE_TIMEOUT_S
        with mark_creation_unknown_on_error():
            while machine["properties"]["provisioningState"] == "Creating" and trio.current_time() < deadline:
                await trio.sleep(_POLL_INTERVAL_S)
                machine = await self._api.json(
                    "GET", url, params={"api-version": _COMPUTE_API_VERSION, "$expand": "instanceView"}
                )
        instance = self._parse_instance(machine, {machine["id"].lower(): _get_power_state(machine)}, {})
        if machine["properties"]["provisioningState"] == "Failed":
            # Azure accepts a machine before it checks capacity, and keeps machines that failed.
            raise BrokenMachine(f"Azure: {_describe_vm_failure(machine)}", instance)
        return instance

    async def perform_dry_run(self, order: InstanceRequest) -> None:
        """Simulate a dry run by looking up the resources that `order` names. Azure has dry runs only for templates."""
        size = await self._find_vm_size(order)
        zones = _list_vm_size_zones(size)
        if order.zone and order.zone not in zones:
            raise CloudRefusal(
                f"zone: {order.zone} has no {order.instance_type!r}; it is in: {', '.join(zones) or 'no zone'}"
            )
        image = await self._choose_image(order, size)
        await self._make_create_body(order, image)
        await self._require_image_exists(order, image)
        if order.network:
            await self._check_resource_exists("network", order.network, _NETWORK_API_VERSION)
        for firewall in order.firewalls[:1]:
            await self._check_resource_exists("firewalls", firewall, _NETWORK_API_VERSION)

    async def delete(self, instance: Instance) -> None:
        """Delete the machine.

        Its disk, network interface and public address go with it, through their `deleteOption`.
        """
        await self._api.json(
            "DELETE", await self._make_machine_url(instance.name), params={"api-version": _COMPUTE_API_VERSION}
        )

    async def start(self, instance: Instance) -> None:
        await self._api.json(
            "POST", f"{await self._make_machine_url(instance.name)}/start", params={"api-version": _COMPUTE_API_VERSION}
        )

    async def stop(self, instance: Instance) -> None:
        """Deallocate the machine, because Azure charges for machines that are stopped but still allocated."""
        url = f"{await self._make_machine_url(instance.name)}/deallocate"
        await self._api.json("POST", url, params={"api-version": _COMPUTE_API_VERSION})

    async def types(self) -> list[InstanceType]:
        found = []
        for size in await self._list_vm_sizes():
            able = _read_vm_size_capabilities(size)
            found.append(
                InstanceType(
                    name=size["name"],
                    cpu_cores=float(able.get("vCPUs", 0)),
                    memory_bytes=int(float(able.get("MemoryGB", 0)) * (1 << 30)),
                    architecture="arm64" if able.get("CpuArchitectureType") == "Arm64" else "amd64",
                )
            )
        return found

    async def ssh_keys(self) -> list[SshKey]:
        path = f"{await self._make_resource_group_path('Microsoft.Compute')}/sshPublicKeys"
        return [
            SshKey(id=key["name"], name=key["name"]) for key in await self._fetch_all_pages(path, _COMPUTE_API_VERSION)
        ]

    async def networks(self) -> list[CloudNetwork]:
        path = f"{await self._make_resource_group_path('Microsoft.Network')}/virtualNetworks"
        return [
            CloudNetwork(
                id=subnet["id"],
                name=f"{network['name']}/{subnet['name']}",
                range=subnet["properties"].get("addressPrefix", ""),
            )
            for network in await self._fetch_all_pages(path, _NETWORK_API_VERSION)
            if network["location"].lower() == self._region
            for subnet in network["properties"].get("subnets") or ()
        ]

    # -- requests

    async def _resolve_subscription(self) -> str:
        """Return the subscription ID: from `project` if that is ``SUBSCRIPTION/GROUP``, else from the credentials."""
        return self._provider.project.rpartition("/")[0] or await self._subscription()

    async def _make_resource_group_path(self, kind: str = "") -> str:
        """Return the API path of the resource group, or of its resources of `kind`, such as ``Microsoft.Compute``."""
        group = self._provider.project.rpartition("/")[2]
        path = f"/subscriptions/{await self._resolve_subscription()}/resourceGroups/{group}"
        return f"{path}/providers/{kind}" if kind else path

    async def _make_compute_path(self, path: str) -> str:
        """Return the API path of a subscription-level compute resource, which is in no resource group."""
        return f"/subscriptions/{await self._resolve_subscription()}/providers/Microsoft.Compute/{path}"

    async def _make_machine_url(self, name: str) -> str:
        return self._make_api_url(f"{await self._make_resource_group_path('Microsoft.Compute')}/virtualMachines/{name}")

    def _make_api_url(self, path: str) -> str:
        return (self._provider.endpoint or "https://management.azure.com").rstrip("/") + path

    async def _fetch_resource(self, path: str, *, version: str) -> Any:
        return await self._api.json("GET", self._make_api_url(path), params={"api-version": version})

    async def _fetch_all_pages(self, path: str, version: str, **asked: str) -> list[Any]:
        found: list[Any] = []
        url, params = self._make_api_url(path), {"api-version": version, **asked}
        while url:
            page = await self._api.json("GET", url, params=params)
            found += page["value"]
            # The next-page link already contains the query parameters.
            url, params = page.get("nextLink") or "", {}
        return found

    async def _list_power_states(self) -> dict[str, InstanceState]:
        """Return the machines' power states by lower-case ID, or an empty mapping if permission is denied."""
        try:
            machines = await self._fetch_all_pages(
                await self._make_compute_path("virtualMachines"), _COMPUTE_API_VERSION, statusOnly="true"
            )
        except CloudRefusal as error:
            # A role on the resource group alone must be enough to find and delete its machines.
            log.warning("cloud_states_unknown", provider=self._provider.name, reason=str(error))
            return {}
        return {machine["id"].lower(): _get_power_state(machine) for machine in machines}

    async def _list_vm_sizes(self) -> list[Any]:
        """Return the VM sizes that the subscription may use in the region. Raises CloudRefusal if Azure lists none."""
        try:
            skus = await self._fetch_all_pages(
                await self._make_compute_path("skus"), _SKUS_API_VERSION, **{"$filter": f"location eq '{self._region}'"}
            )
        except CloudRefusal as error:
            raise CloudRefusal(f"{error}. {_NEEDS_READER}") from error
        if not skus:
            raise CloudRefusal(f"region: Azure lists no sizes in {self._region!r}. {_NEEDS_READER}")
        return [
            sku
            for sku in skus
            if sku["resourceType"] == "virtualMachines"
            and all(limit.get("type") != "Location" for limit in sku.get("restrictions") or ())
        ]

    async def _find_vm_size(self, order: InstanceRequest) -> Any:
        for size in await self._list_vm_sizes():
            if size["name"].lower() == order.instance_type.lower():
                return size
        raise CloudRefusal(f"instance_type: {order.instance_type!r} is not available in {self._region}")

    async def _list_marketplace_names(self, publisher: str, path: str) -> list[str]:
        """Return the names of a publisher's offers, of an offer's SKUs, or of a SKU's versions."""
        whole = await self._make_compute_path(
            f"locations/{self._region}/publishers/{publisher}/artifacttypes/vmimage/{path}"
        )
        return [item["name"] for item in await self._fetch_resource(whole, version=_COMPUTE_API_VERSION)]

    async def _check_resource_exists(self, field: str, resource_id: str, version: str) -> None:
        if _ID.fullmatch(resource_id) is None:
            raise CloudRefusal(f"{field}: expected an id that begins with /subscriptions/, got {resource_id!r}")
        with dry_run.convert_not_found_to_refusal("Azure", field, resource_id):
            await self._fetch_resource(resource_id, version=version)

    async def _require_image_exists(self, order: InstanceRequest, image: Mapping[str, str]) -> None:
        """Raise CloudRefusal if the image does not exist. Images in community and shared galleries are not checked."""
        if "id" not in image:
            name = ":".join(image.values())
            with dry_run.convert_not_found_to_refusal("Azure", "image", name):
                path = f"offers/{image['offer']}/skus/{image['sku']}/versions"
                versions = await self._list_marketplace_names(image["publisher"], path)
            if not versions or image["version"] not in ("latest", *versions):
                raise CloudRefusal(f"image: Azure has no {name!r}")
        elif _ID.fullmatch(order.image):
            version = _GALLERIES_API_VERSION if "/galleries/" in order.image.lower() else _COMPUTE_API_VERSION
            await self._check_resource_exists("image", order.image.removesuffix("/versions/latest"), version)

    async def _make_create_body(self, order: InstanceRequest, image: Mapping[str, str]) -> dict[str, Any]:
        network = order.network
        if not network:
            networks = await self.networks()
            if len(networks) != 1:
                names = ", ".join(each.id for each in networks) or "none"
                raise CloudRefusal(f"network: expected the id of a subnet, because {self._region} has {names}")
            network = networks[0].id
        address = {
            "name": f"{order.name}-ip",
            "sku": {"name": "Standard"},
            "properties": {"deleteOption": "Delete", "publicIPAllocationMethod": "Static"},
        }
        place = {"subnet": {"id": network}, "primary": True, "publicIPAddressConfiguration": address}
        interface: dict[str, Any] = {
            "primary": True,
            "deleteOption": "Delete",
            "ipConfigurations": [{"name": "main", "properties": place}],
        }
        if order.firewalls:
            # `check` rejects more than one firewall, but older versions may have stored several.
            interface["networkSecurityGroup"] = {"id": order.firewalls[0]}
        disk: dict[str, Any] = {"createOption": "FromImage", "deleteOption": "Delete"}
        if order.disk_size_gb:
            disk["diskSizeGB"] = order.disk_size_gb
        body: dict[str, Any] = {
            "location": self._region,
            "tags": {**order.tags, CLUSTER_TAG: order.cluster, OPERATION_TAG: order.operation},
            "properties": {
                "hardwareProfile": {"vmSize": order.instance_type},
                "storageProfile": {"imageReference": image, "osDisk": disk},
                "osProfile": {
                    "computerName": order.name,
                    "adminUsername": _USER,
                    "customData": base64.b64encode(order.user_data.encode()).decode(),
                    "linuxConfiguration": {
                        "disablePasswordAuthentication": True,
                        "ssh": {"publicKeys": await self._resolve_ssh_public_keys(order)},
                    },
                },
                "networkProfile": {
                    "networkApiVersion": "2022-11-01",
                    "networkInterfaceConfigurations": [{"name": f"{order.name}-nic", "properties": interface}],
                },
            },
        }
        if order.role:
            body["identity"] = {"type": "UserAssigned", "userAssignedIdentities": {order.role: {}}}
        return {**body, "zones": [order.zone]} if order.zone else body

    async def _choose_image(self, order: InstanceRequest, size: Mapping[str, Any] | None = None) -> dict[str, str]:
        """Return the image reference for the requested image, or else for the newest Debian.

        `size` is the requested VM size, if the caller has already fetched it.
        """
        if order.image.startswith("/"):
            return {"id": order.image}
        parts = (
            order.image.split(":")
            if order.image
            else await self._find_debian_image(order, size or await self._find_vm_size(order))
        )
        if len(parts) != 4:
            raise CloudRefusal(f"image: expected PUBLISHER:OFFER:SKU:VERSION or an id, got {order.image!r}")
        return dict(zip(("publisher", "offer", "sku", "version"), parts, strict=True))

    async def _find_debian_image(self, order: InstanceRequest, size: Mapping[str, Any]) -> list[str]:
        """Return the publisher, offer, SKU and version of the newest Debian image that the VM size can boot."""
        able = _read_vm_size_capabilities(size)
        if able.get("CpuArchitectureType") == "Arm64":
            suffix = "-arm64"
        else:
            suffix = "-gen2" if "V2" in able.get("HyperVGenerations", "V2") else ""
        for offer in default_os_image.list_release_images_newest_first(
            await self._list_marketplace_names("Debian", "offers"), r"debian-(\d+)"
        ):
            sku = offer.removeprefix("debian-") + suffix
            if sku in await self._list_marketplace_names("Debian", f"offers/{offer}/skus"):
                return ["Debian", offer, sku, "latest"]
        raise default_os_image.make_no_debian_error("Azure", order.instance_type)

    async def _resolve_ssh_public_keys(self, order: InstanceRequest) -> list[dict[str, str]]:
        """Return the SSH public keys for a new machine.

        Azure requires a key. If none is requested, this generates one and discards its private half.
        """
        keys = []
        for name in order.ssh_keys:
            key = name
            if " " not in name:
                path = f"{await self._make_resource_group_path('Microsoft.Compute')}/sshPublicKeys/{name}"
                with dry_run.convert_not_found_to_refusal("Azure", "ssh_keys", name):
                    key = (await self._fetch_resource(path, version=_COMPUTE_API_VERSION))["properties"]["publicKey"]
            keys.append(key)
        keys = keys or [await trio.to_thread.run_sync(_generate_throwaway_ssh_key)]
        return [{"path": f"/home/{_USER}/.ssh/authorized_keys", "keyData": key.strip()} for key in keys]

    def _parse_instance(
        self,
        machine: Mapping[str, Any],
        powers: Mapping[str, InstanceState],
        interfaces: Mapping[str, tuple[str, str]],
    ) -> Instance:
        tags, properties = dict(machine.get("tags") or {}), machine["properties"]
        used = (properties.get("networkProfile") or {}).get("networkInterfaces") or [{"id": ""}]
        private, public = interfaces.get(used[0]["id"].lower(), ("", ""))
        provisioning = properties.get("provisioningState", "")
        states: dict[str, InstanceState] = {"Creating": "pending", "Deleting": "deleting"}
        return Instance(
            id=properties["vmId"],
            name=machine["name"],
            region=self._region,
            zone=next(iter(machine.get("zones") or ()), ""),
            instance_type=properties["hardwareProfile"]["vmSize"],
            public_ip=public,
            private_ip=private,
            state=states.get(provisioning) or powers.get(machine["id"].lower(), "unknown"),
            created_at=properties.get("timeCreated", ""),
            cluster=tags.pop(CLUSTER_TAG, ""),
            operation=tags.pop(OPERATION_TAG, ""),
            tags=tags,
        )


def _read_vm_size_capabilities(size: Mapping[str, Any]) -> dict[str, str]:
    return {each["name"]: each["value"] for each in size.get("capabilities") or ()}


def _list_vm_size_zones(size: Mapping[str, Any]) -> list[str]:
    """Return the zones in which the subscription may use a VM size."""
    offered = {zone for place in size.get("locationInfo") or () for zone in place.get("zones") or ()}
    limits = (limit.get("restrictionInfo") or {} for limit in size.get("restrictions") or ())
    return sorted(offered - {zone for limit in limits for zone in limit.get("zones") or ()})


def _get_vm_statuses(machine: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    return (machine["properties"].get("instanceView") or {}).get("statuses") or []


def _get_power_state(machine: Mapping[str, Any]) -> InstanceState:
    return next(
        (_STATES[status["code"]] for status in _get_vm_statuses(machine) if status["code"] in _STATES), "unknown"
    )


def _describe_vm_failure(machine: Mapping[str, Any]) -> str:
    """Return Azure's error message for a failed machine, with its code, such as ``AllocationFailed``."""
    failed = (status for status in _get_vm_statuses(machine) if status["code"].startswith("ProvisioningState/failed"))
    words = (f"{status.get('message', '')} ({status['code'].rpartition('/')[2]})" for status in failed)
    return next(words, "the machine could not be created")


def _get_interface_addresses(interface: Mapping[str, Any], addresses: Mapping[str, str]) -> tuple[str, str]:
    """Return the private and the public IP address of a network interface."""
    places = interface["properties"].get("ipConfigurations") or [{"properties": {}}]
    place = places[0]["properties"]
    public = (place.get("publicIPAddress") or {}).get("id", "").lower()
    return place.get("privateIPAddress", ""), addresses.get(public, "")


def _generate_throwaway_ssh_key() -> str:
    key = generate_private_key(65537, 2048).public_key()
    return key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
