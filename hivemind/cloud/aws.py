"""The cloud driver for AWS EC2, which uses the EC2 Query API.

https://docs.aws.amazon.com/AWSEC2/latest/APIReference/
"""

import base64
import gzip
import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

import httpx2
import trio
from msgspec import Struct
lazy from botocore.auth import SigV4Auth
lazy from botocore.awsrequest import AWSRequest
lazy from botocore.credentials import Credentials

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
from hivemind.cloud.http_client import Authorise, ProviderErrorResponse, ProviderHttpClient

_VERSION = "2016-11-15"
_DEBIAN_OWNER_ID = "136693071363"
"""The account that publishes Debian's images."""
_STATES: Mapping[str, InstanceState] = {
    "pending": "pending",
    "running": "running",
    "stopping": "stopping",
    "stopped": "stopped",
    "shutting-down": "deleting",
}
_THROTTLED = re.compile(r"RequestLimitExceeded|.*Throttl.*|SlowDown|.*RateExceeded")
_MISSING = re.compile(r".*\.(NotFound|Unknown)")
_OUT_OF_CAPACITY = re.compile(r"Insufficient\w+")
"""Matches AWS's out-of-capacity errors, which have status 500.

Another zone or instance type may be available.
"""
_SIGNED_HEADERS = re.compile(r"host|content-type|x-amz-")
_ARCHITECTURES = {"x86_64": "amd64", "arm64": "arm64"}


class AwsKey(Struct, frozen=True):
    """An AWS access key. `token` is the session token of a temporary key."""

    key_id: str
    secret: str
    token: str = ""


def parse_aws_key(text: str) -> AwsKey:
    """Parse an AWS key from a secret: ``KEY_ID:SECRET``, or a profile as in ~/.aws/credentials.

    Raises ValueError.
    """
    fields = dict(re.findall(r"^\s*aws_(\w+)\s*=\s*(\S+)", text, re.MULTILINE))
    if fields:
        parts = [fields.get("access_key_id", ""), fields.get("secret_access_key", ""), fields.get("session_token", "")]
    else:
        parts = [*text.strip().split(":"), "", ""][:3]
    if not parts[0] or not parts[1]:
        raise ValueError("expected ACCESS_KEY_ID:SECRET_ACCESS_KEY")
    return AwsKey(*parts)


def make_sigv4_signer(region: str, key: Callable[[], Awaitable[AwsKey]], service: str = "ec2") -> Authorise:
    """Return a function that signs requests with SigV4, calling `key` each time to get the current key."""

    async def sign(request: httpx2.Request) -> None:
        # Run in a thread, because the first call imports botocore.
        headers = await trio.to_thread.run_sync(_compute_sigv4_headers, service, region, await key(), request)
        request.headers.update(headers)

    return sign


def _compute_sigv4_headers(service: str, region: str, key: AwsKey, request: httpx2.Request) -> dict[str, str]:
    signed = AWSRequest(
        request.method,
        str(request.url),
        data=request.content,
        headers={name: value for name, value in request.headers.items() if _SIGNED_HEADERS.match(name)},
    )
    SigV4Auth(Credentials(key.key_id, key.secret, key.token or None), service, region).add_auth(signed)
    return dict(signed.headers.items())


def parse_error_response(answer: httpx2.Response) -> ProviderErrorResponse:
    try:
        error = _parse_xml(answer.content).find(".//Error")
    except ElementTree.ParseError:
        error = None
    if error is None:
        return ProviderErrorResponse(answer.text)
    code = _get_child_text(error, "Code")
    return ProviderErrorResponse(
        f"{code}: {_get_child_text(error, 'Message')}",
        throttled=_THROTTLED.fullmatch(code) is not None,
        missing=_MISSING.fullmatch(code) is not None,
        refused=_OUT_OF_CAPACITY.fullmatch(code) is not None,
    )


def make_endpoint_url(provider: CloudProvider, service: str, region: str) -> str:
    """Return the API URL of an AWS service in a region."""
    domain = {"cn": "amazonaws.com.cn", "eusc": "amazonaws.eu"}.get(region.partition("-")[0], "amazonaws.com")
    return (provider.endpoint or f"https://{service}.{region}.{domain}").rstrip("/") + "/"


class Ec2Driver:
    """The EC2 implementation of `Driver` and `AddressDriver`."""

    def __init__(self, provider: CloudProvider, api: ProviderHttpClient) -> None:
        self._region = provider.region
        self._url = make_endpoint_url(provider, "ec2", provider.region)
        self._api = api

    async def check(self) -> None:
        await self._ask("DescribeAvailabilityZones", {})

    async def instances(self, operation: str = "") -> list[Instance]:
        filters = {"instance-state-name": [*_STATES]}
        if operation:
            filters[f"tag:{OPERATION_TAG}"] = [operation]
        pages = await self._fetch_pages("DescribeInstances", {"MaxResults": "1000", **_encode_filters(filters)})
        return [self._parse_instance(item) for page in pages for item in page.iterfind(".//instancesSet/item")]

    async def create(self, order: InstanceRequest) -> Instance:
        answer = await self._ask(
            "RunInstances",
            await self._make_run_instances_parameters(order, await self._find_image(order)),
            repeat=False,
        )
        return self._parse_instance(_require_xml_element(answer, ".//instancesSet/item"))

    async def perform_dry_run(self, order: InstanceRequest) -> None:
        """Check that a machine could be created, without creating it.

        AWS's own dry run checks only permissions, so this also looks up the resources that `order` names.
        """
        image = await self._find_image(order)
        of_image = _ARCHITECTURES.get(_get_child_text(image, "architecture"), "")
        dry_run.check_image_matches_architecture(
            order, of_image=of_image, of_type=(await self._find_instance_type(order)).architecture
        )
        dry_run.check_image_fits_disk(
            order, image_gb=_map_image_disk_sizes_gb(image).get(_get_child_text(image, "rootDeviceName"), 0)
        )
        for key in order.ssh_keys:
            with dry_run.convert_not_found_to_refusal("AWS", "ssh_keys", key):
                await self._ask("DescribeKeyPairs", {"KeyName.1": key})
        for group in order.firewalls:
            with dry_run.convert_not_found_to_refusal("AWS", "firewalls", group):
                await self._ask("DescribeSecurityGroups", {"GroupId.1": group})
        await self._require_type_offered_in_zone(order)
        try:
            await self._ask(
                "RunInstances", {**await self._make_run_instances_parameters(order, image), "DryRun": "true"}
            )
        except CloudRefusal as error:
            if "DryRunOperation" not in str(error):
                raise

    async def delete(self, instance: Instance) -> None:
        await self._ask("TerminateInstances", {"InstanceId.1": instance.id})

    async def start(self, instance: Instance) -> None:
        await self._ask("StartInstances", {"InstanceId.1": instance.id})

    async def stop(self, instance: Instance) -> None:
        await self._ask("StopInstances", {"InstanceId.1": instance.id})

    async def types(self) -> list[InstanceType]:
        pages = await self._fetch_pages("DescribeInstanceTypes", {"MaxResults": "100"})
        return [_parse_instance_type(item) for page in pages for item in page.iterfind(".//instanceTypeSet/item")]

    async def ssh_keys(self) -> list[SshKey]:
        answer = await self._ask("DescribeKeyPairs", {})
        return [
            SshKey(
                id=_get_child_text(key, "keyName"),
                name=_get_child_text(key, "keyName"),
                fingerprint=_get_child_text(key, "keyFingerprint"),
            )
            for key in answer.iterfind(".//keySet/item")
        ]

    async def networks(self) -> list[CloudNetwork]:
        pages = await self._fetch_pages("DescribeSubnets", {})
        return [
            CloudNetwork(
                id=_get_child_text(subnet, "subnetId"),
                name=_parse_tags(subnet).get("Name", ""),
                range=_get_child_text(subnet, "cidrBlock"),
                zone=_get_child_text(subnet, "availabilityZone"),
            )
            for page in pages
            for subnet in page.iterfind(".//subnetSet/item")
        ]

    async def find_address(self, address: str) -> ProviderAddress:
        if ":" in address:
            raise CloudMissing(f"expected an IPv4 address, since AWS has no Elastic IPs for IPv6, got {address}")
        item = (await self._ask("DescribeAddresses", _encode_filters({"public-ip": [address]}))).find(
            ".//addressesSet/item"
        )
        if item is None:
            raise CloudMissing(f"the account at AWS has no Elastic IP {address} in {self._region}; allocate one first")
        host_id = _get_child_text(item, "instanceId") or _get_child_text(item, "networkInterfaceId")
        return ProviderAddress(
            id=_get_child_text(item, "allocationId"), address=address, host_id=host_id, is_exclusive=True
        )

    async def list_hosts(self, address: ProviderAddress) -> list[CandidateHost]:
        answer = await self._ask("DescribeAddresses", {})
        elastic = {
            (_get_child_text(item, "networkInterfaceId"), _get_child_text(item, "privateIpAddress")): _get_child_text(
                item, "publicIp"
            )
            for item in answer.iterfind(".//addressesSet/item")
        }
        asked = {"MaxResults": "1000", **_encode_filters({"instance-state-name": [*_STATES]})}
        pages = await self._fetch_pages("DescribeInstances", asked)
        return [
            _make_floating_ip_host(item, address, elastic)
            for page in pages
            for item in page.iterfind(".//instancesSet/item")
        ]

    async def assign_address(self, address: ProviderAddress, host: CandidateHost) -> None:
        asked = {"AllocationId": address.id, "NetworkInterfaceId": host.interface_id, "AllowReassociation": "true"}
        await self._ask("AssociateAddress", asked)

    # -- requests

    async def _make_run_instances_parameters(self, order: InstanceRequest, image: Element) -> dict[str, str]:
        if len(order.ssh_keys) > 1:
            raise CloudRefusal("ssh_keys: AWS takes one key for a machine")
        asked = {
            "ImageId": _get_child_text(image, "imageId"),
            "InstanceType": order.instance_type,
            "MinCount": "1",
            "MaxCount": "1",
            "ClientToken": order.operation,
            "KeyName": next(iter(order.ssh_keys), ""),
            "Placement.AvailabilityZone": order.zone,
            f"IamInstanceProfile.{'Arn' if order.role.startswith('arn:') else 'Name'}": order.role,
            "UserData": _encode_user_data(order.user_data),
            # With a hop limit of 1, containers cannot read the machine's role credentials and user data.
            "MetadataOptions.HttpTokens": "required",
            "MetadataOptions.HttpPutResponseHopLimit": "1",
            "MetadataOptions.HttpEndpoint": "enabled",
        }
        disks = _map_image_disk_sizes_gb(image)
        if order.disk_size_gb:
            disks[_get_child_text(image, "rootDeviceName")] = order.disk_size_gb
        # Always delete disks on termination. An image may be set to keep them, and AWS would keep charging for them.
        for i, (device, size_gb) in enumerate(disks.items(), 1):
            asked[f"BlockDeviceMapping.{i}.DeviceName"] = device
            asked[f"BlockDeviceMapping.{i}.Ebs.VolumeSize"] = str(size_gb or "")
            asked[f"BlockDeviceMapping.{i}.Ebs.DeleteOnTermination"] = "true"
        # A public address can only be requested on a network interface, which must then also carry the subnet and
        # security groups.
        owner = ""
        if order.network and await self._needs_public_address(order.network):
            owner = "NetworkInterface.1."
            asked[f"{owner}DeviceIndex"] = "0"
            asked[f"{owner}AssociatePublicIpAddress"] = asked[f"{owner}DeleteOnTermination"] = "true"
        asked[f"{owner}SubnetId"] = order.network
        for i, group in enumerate(order.firewalls, 1):
            asked[f"{owner}SecurityGroupId.{i}"] = group
        tags = {**order.tags, "Name": order.name, CLUSTER_TAG: order.cluster, OPERATION_TAG: order.operation}
        for i, kind in enumerate(("instance", "volume"), 1):
            asked[f"TagSpecification.{i}.ResourceType"] = kind
            for j, (key, value) in enumerate(tags.items(), 1):
                asked[f"TagSpecification.{i}.Tag.{j}.Key"] = key
                asked[f"TagSpecification.{i}.Tag.{j}.Value"] = value
        return {name: value for name, value in asked.items() if value}

    async def _find_instance_type(self, order: InstanceRequest) -> InstanceType:
        answer = await self._ask("DescribeInstanceTypes", {"InstanceType.1": order.instance_type})
        unknown = f"instance_type: AWS has no {order.instance_type!r} in {self._region}"
        return _parse_instance_type(_require_xml_element(answer, ".//instanceTypeSet/item", unknown))

    async def _find_image(self, order: InstanceRequest) -> Element:
        """Return the requested image, or else the newest Debian image for the instance type's architecture."""
        if order.image:
            answer = await self._ask("DescribeImages", {"ImageId.1": order.image})
            return _require_xml_element(
                answer, ".//imagesSet/item", f"image: AWS has no {order.image!r} in {self._region}"
            )
        architecture = (await self._find_instance_type(order)).architecture
        filters = {"name": [f"debian-*-{architecture}-*"], "state": ["available"]}
        pages = await self._fetch_pages("DescribeImages", {"Owner.1": _DEBIAN_OWNER_ID, **_encode_filters(filters)})
        offered = {
            _get_child_text(image, "name"): image for page in pages for image in page.iterfind(".//imagesSet/item")
        }
        # The groups are the Debian release, the build date and the build number.
        pattern = rf"debian-(\d+)-{architecture}-(\d+)-(\d+)"
        return offered[
            default_os_image.choose_newest_image(offered, pattern, provider="AWS", instance_type=order.instance_type)
        ]

    async def _find_subnet(self, subnet_id: str) -> Element:
        answer = await self._ask("DescribeSubnets", {"SubnetId.1": subnet_id})
        return _require_xml_element(answer, ".//subnetSet/item", f"network: AWS has no {subnet_id!r} in {self._region}")

    async def _needs_public_address(self, subnet_id: str) -> bool:
        """Return whether the subnet's default route is an internet gateway, which works only with a public address."""
        subnet = await self._find_subnet(subnet_id)
        own = {"association.subnet-id": [subnet_id]}
        main = {"vpc-id": [_get_child_text(subnet, "vpcId")], "association.main": ["true"]}
        for filters in (own, main):
            table = (await self._ask("DescribeRouteTables", _encode_filters(filters))).find(".//routeTableSet/item")
            if table is not None:
                return any(
                    _get_child_text(route, "destinationCidrBlock") == "0.0.0.0/0"
                    and _get_child_text(route, "gatewayId").startswith("igw-")
                    for route in table.iterfind("routeSet/item")
                )
        return False

    async def _require_type_offered_in_zone(self, order: InstanceRequest) -> None:
        """Raise CloudRefusal unless the instance type is offered in the requested zone, or in the subnet's zone."""
        zone, field = order.zone, "zone"
        if order.network:
            with dry_run.convert_not_found_to_refusal("AWS", "network", order.network):
                zone, field = _get_child_text(await self._find_subnet(order.network), "availabilityZone"), "network"
            if order.zone not in ("", zone):
                raise CloudRefusal(f"zone: expected {zone!r}, where {order.network} is, got {order.zone!r}")
        if not zone:
            return
        asked = {"LocationType": "availability-zone", **_encode_filters({"instance-type": [order.instance_type]})}
        pages = await self._fetch_pages("DescribeInstanceTypeOfferings", asked)
        zones = sorted(
            _get_child_text(item, "location")
            for page in pages
            for item in page.iterfind(".//instanceTypeOfferingSet/item")
        )
        if zone not in zones:
            raise CloudRefusal(
                f"{field}: {zone} has no {order.instance_type!r}; it is in: {', '.join(zones) or 'none'}"
            )

    async def _fetch_pages(self, action: str, asked: Mapping[str, str]) -> list[Element]:
        pages: list[Element] = []
        token = ""
        while True:
            pages.append(await self._ask(action, {**asked, **({"NextToken": token} if token else {})}))
            token = _get_child_text(pages[-1], "nextToken")
            if not token:
                return pages

    async def _ask(self, action: str, asked: Mapping[str, str], *, repeat: bool = True) -> Element:
        form = str(httpx2.QueryParams({"Action": action, "Version": _VERSION, **asked}))
        headers = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8"}
        answer = await self._api.ask("POST", self._url, content=form.encode(), headers=headers, repeat=repeat)
        return _parse_xml(answer.content)

    def _parse_instance(self, item: Element) -> Instance:
        tags = _parse_tags(item)
        return Instance(
            id=_get_child_text(item, "instanceId"),
            name=tags.pop("Name", ""),
            region=self._region,
            zone=_get_child_text(item, "placement/availabilityZone"),
            instance_type=_get_child_text(item, "instanceType"),
            public_ip=_get_child_text(item, "ipAddress"),
            private_ip=_get_child_text(item, "privateIpAddress"),
            state=_STATES.get(_get_child_text(item, "instanceState/name"), "unknown"),
            created_at=_get_child_text(item, "launchTime"),
            cluster=tags.pop(CLUSTER_TAG, ""),
            operation=tags.pop(OPERATION_TAG, ""),
            tags=tags,
        )


def _make_floating_ip_host(
    item: Element, address: ProviderAddress, elastic: Mapping[tuple[str, str], str]
) -> CandidateHost:
    """Convert an EC2 instance to a `CandidateHost`, a possible target for the floating address.

    `elastic` maps (interface ID, private address) to the account's Elastic IPs.
    """
    interfaces = item.findall("networkInterfaceSet/item")
    primary = next(
        (each for each in interfaces if _get_child_text(each, "attachment/deviceIndex") == "0"), Element("none")
    )
    interface_id, public = _get_child_text(primary, "networkInterfaceId"), _get_child_text(item, "ipAddress")
    obstacle = "" if interface_id else "its instance has no network interface"
    if (
        other := elastic.get((interface_id, _get_child_text(primary, "privateIpAddress")), address.address)
    ) != address.address:
        obstacle = obstacle or f"its instance has the Elastic IP {other}, which it would lose"
    own = "" if public == address.address else public
    return CandidateHost(
        id=_get_child_text(item, "instanceId"),
        name=_parse_tags(item).get("Name", ""),
        is_stopped=_get_child_text(item, "instanceState/name") == "stopped",
        public=(own,) if own else (),
        private=tuple(_get_child_text(each, "privateIpAddress") for each in interfaces),
        macs=tuple(_get_child_text(each, "macAddress").lower() for each in interfaces),
        interface_id=interface_id,
        delivered_to=_get_child_text(primary, "privateIpAddress"),
        displaced=own,
        obstacle=obstacle,
    )


def _encode_user_data(user_data: str) -> str:
    """Gzip and base64-encode user data. EC2 limits it to 16 KiB, and cloud-init can read gzip."""
    return base64.b64encode(gzip.compress(user_data.encode(), mtime=0)).decode() if user_data else ""


def _encode_filters(filters: Mapping[str, list[str]]) -> dict[str, str]:
    asked = {}
    for i, (name, values) in enumerate(filters.items(), 1):
        asked[f"Filter.{i}.Name"] = name
        asked |= {f"Filter.{i}.Value.{j}": value for j, value in enumerate(values, 1)}
    return asked


def _parse_instance_type(item: Element) -> InstanceType:
    words = [word.text or "" for word in item.iterfind("processorInfo/supportedArchitectures/item")]
    return InstanceType(
        name=_get_child_text(item, "instanceType"),
        cpu_cores=float(_get_child_text(item, "vCpuInfo/defaultVCpus") or 0),
        memory_bytes=int(_get_child_text(item, "memoryInfo/sizeInMiB") or 0) << 20,
        disk_bytes=int(_get_child_text(item, "instanceStorageInfo/totalSizeInGB") or 0) * 10**9,
        architecture=next((_ARCHITECTURES[word] for word in words if word in _ARCHITECTURES), "amd64"),
    )


def _map_image_disk_sizes_gb(image: Element) -> dict[str, int]:
    """Return the sizes in GB of an image's EBS volumes, by device."""
    return {
        _get_child_text(disk, "deviceName"): int(_get_child_text(disk, "ebs/volumeSize") or 0)
        for disk in image.iterfind("blockDeviceMapping/item")
        if disk.find("ebs") is not None
    }


def _parse_tags(item: Element) -> dict[str, str]:
    return {_get_child_text(tag, "key"): _get_child_text(tag, "value") for tag in item.iterfind("tagSet/item")}


def _parse_xml(content: bytes) -> Element:
    """Parse an XML response, dropping its namespaces, which only encode the API version."""
    return ElementTree.fromstring(re.sub(rb'\sxmlns="[^"]*"', b"", content))


def _get_child_text(element: Element, path: str) -> str:
    return (element.findtext(path) or "").strip()


def _require_xml_element(answer: Any, path: str, otherwise: str = "AWS: the response has no machine") -> Element:
    found = answer.find(path)
    if not isinstance(found, Element):
        raise CloudRefusal(otherwise)
    return found
