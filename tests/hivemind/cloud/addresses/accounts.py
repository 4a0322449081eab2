"""Accounts with floating addresses at three providers, whose moves take time.

The answers have the fields of hcloud-go's schema, of DigitalOcean's OpenAPI document and godo, and of botocore's model
of EC2.
"""

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl

import httpx2
import trio

from consensus.commands import CreateCloudProvider, CreateSecret
from consensus.model.cloud_provider import CloudProvider
from consensus.model.secret import DataKey, SealedValue, Secret
from hivemind.cloud import aws, digitalocean, hetzner
from tests.consensus.making import Feed
from tests.hivemind.cloud.servers import URL, Handler, Server

ADDRESS, SECOND, IPV6 = "203.0.113.7", "203.0.113.8", "2001:db8:f::1"
MOVE_S = 2.5
FOREIGN_MACHINE = 9


def add_provider(feed: Feed, name: str, provider_type: str) -> CloudProvider:
    provider = CloudProvider(name=name, provider_type=provider_type, region="fra1", secret=name, endpoint=URL)
    secret = Secret(name=name, created_at_s=1.0, created_by="a", updated_at_s=1.0, updated_by="a")
    value = SealedValue(sealed=b"x", data_key=DataKey(id="k", key_sealed=b"k", created_at_s=1.0))
    feed.accepted(CreateSecret(row=secret, value=value), CreateCloudProvider(provider))
    return provider


@dataclass
class Machine:
    """`is_broken`: whether the provider takes orders for it, and then fails to carry them out."""

    number: int
    public: str
    is_running: bool = True
    is_broken: bool = False
    is_far: bool = False

    @property
    def mac(self) -> str:
        return f"86:00:00:00:00:{self.number:02x}"

    @property
    def ipv6(self) -> str:
        return f"2001:db8:{self.number}::1"


class Account(Server):
    """Has the machines 1 to 3 and FOREIGN_MACHINE. `orders`: the accepted moves. `outage`: the reply to any request."""

    provider_type: str
    fault: Callable[[httpx2.Response], Any]
    driver: Any

    def __init__(self, routes: Mapping[str, Handler]) -> None:
        super().__init__(routes)
        self.machines = {number: Machine(number, f"198.51.100.{number}") for number in (1, 2, 3, FOREIGN_MACHINE)}
        self.holders: dict[str, int | None] = dict.fromkeys((ADDRESS, SECOND, IPV6))
        self.orders: list[tuple[str, int | None]] = []
        self.outage: httpx2.Response | None = None
        self._moving: dict[str, tuple[float, int | None]] = {}

    def __call__(self, request: httpx2.Request) -> httpx2.Response:
        for address, (due_s, number) in list(self._moving.items()):
            if trio.current_time() >= due_s:
                del self._moving[address]
                if number is None or not self.machines[number].is_broken:
                    self._arrive(address, number)
        if self.outage is not None:
            self.next.append(self.outage)
        return super().__call__(request)

    def describe_node(self, number: int) -> dict[str, tuple[str, ...]]:
        """Return what the machine has on its interfaces."""
        machine = self.machines[number]
        return {"addresses": (machine.public, machine.ipv6, "10.0.0.2"), "macs": (f"96:00:00:00:00:{number:02x}",)}

    def _order(self, address: str, number: int | None) -> None:
        self.orders.append((address, number))
        self._moving[address] = (trio.current_time() + MOVE_S, number)

    def _arrive(self, address: str, number: int | None) -> None:
        self.holders[address] = number

    def _list_held(self, number: int | None, like: str) -> list[str]:
        return [each for each, at in self.holders.items() if at == number and (":" in each) == (":" in like)]


class HetznerAccount(Account):
    provider_type, fault, driver = "hetzner", staticmethod(hetzner.parse_fault), hetzner.Hetzner

    def __init__(self) -> None:
        super().__init__(
            {
                "GET /v1/(servers|floating_ips)": self._list,
                r"POST /v1/floating_ips/(\d+)/actions/assign": self._assign,
                r"GET /v1/actions/(\d+)": lambda request, match: self._describe_action(int(match[1])),
            }
        )
        self.is_blocked = False

    def _list(self, request: httpx2.Request, match: re.Match[str]) -> Any:
        rows: list[Any] = [self._describe(machine) for machine in self.machines.values()]
        if match[1] == "floating_ips":
            common = {"blocked": self.is_blocked, "home_location": {"name": "fsn1", "network_zone": "eu-central"}}
            rows = [
                {"id": i, "ip": re.sub("::1$", "::/64", address), "server": number, **common}
                for i, (address, number) in enumerate(self.holders.items())
            ]
        page = int(request.url.params["page"])
        pagination = {"next_page": page + 1 if rows[2 * page :] else None}
        return {match[1]: rows[2 * page - 2 : 2 * page], "meta": {"pagination": pagination}}

    def _describe(self, machine: Machine) -> Any:
        ipv4 = {"ip": machine.public} if machine.public else None
        return {
            "id": machine.number,
            "name": f"m{machine.number}",
            "status": "running" if machine.is_running else "off",
            "location": {"name": "nbg1", "network_zone": "us-east" if machine.is_far else "eu-central"},
            "public_net": {"ipv4": ipv4, "ipv6": {"ip": f"2001:db8:{machine.number}::/64"}},
            "private_net": [{"ip": f"10.0.0.{machine.number + 1}", "mac_address": machine.mac}],
        }

    def _assign(self, request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
        address = list(self.holders)[int(match[1])]
        if address in self._moving:
            return httpx2.Response(423, json={"error": {"code": "locked", "message": "an action is running"}})
        self._order(address, json.loads(request.content)["server"])
        return httpx2.Response(201, json=self._describe_action(len(self.orders) - 1))

    def _describe_action(self, index: int) -> Any:
        address, number = self.orders[index]
        status = "running" if address in self._moving else "success" if self.holders[address] == number else "error"
        error = {"code": "action_failed", "message": "Action failed"} if status == "error" else None
        return {"action": {"id": index, "command": "assign_floating_ip", "status": status, "error": error}}


class DigitalOceanAccount(Account):
    provider_type, fault, driver = "digitalocean", staticmethod(digitalocean.parse_fault), digitalocean.DigitalOcean

    def __init__(self) -> None:
        super().__init__(
            {
                "GET /v2/regions": lambda request, match: {"regions": [{"slug": "fra1"}], "meta": {"total": 1}},
                "GET /v2/(droplets|reserved_ips|reserved_ipv6)": self._list,
                "GET /v2/(reserved_ip)s/([0-9.]+)": self._find,
                "GET /v2/(reserved_ipv6)/([0-9a-f:]+)": self._find,
                "POST /v2/(?:reserved_ips|reserved_ipv6)/([^/]+)/actions": self._act,
            }
        )

    def _list(self, request: httpx2.Request, match: re.Match[str]) -> Any:
        is_ipv6 = match[1] == "reserved_ipv6"
        rows = [self._describe_address(each) for each in self.holders if (":" in each) == is_ipv6]
        if match[1] == "droplets":
            rows = [] if "type" in request.url.params else [self._describe(number) for number in self.machines]
        return {"reserved_ipv6s" if is_ipv6 else match[1]: rows, "meta": {"total": len(rows)}}

    def _find(self, request: httpx2.Request, match: re.Match[str]) -> Any:
        if match[2] not in self.holders:
            return httpx2.Response(404, json={"id": "not_found", "message": "The resource could not be found."})
        return {match[1]: self._describe_address(match[2])}

    def _describe_address(self, address: str) -> Any:
        number = self.holders[address]
        droplet = None if number is None else self._describe(number)
        if ":" in address:
            return {"ip": address, "region_slug": "fra1", **({"droplet": droplet} if droplet else {})}
        return {"ip": address, "region": {"slug": "fra1"}, "droplet": droplet, "locked": address in self._moving}

    def _describe(self, number: int) -> Any:
        machine = self.machines[number]
        v4 = [{"ip_address": each, "type": "public"} for each in (machine.public, *self._list_held(number, ADDRESS))]
        v4.append({"ip_address": f"10.0.0.{number + 1}", "type": "private"})
        return {
            "id": number,
            "name": f"m{number}",
            "status": "active" if machine.is_running else "off",
            "region": {"slug": "nyc3" if machine.is_far else "fra1"},
            "networks": {"v4": v4, "v6": [{"ip_address": machine.ipv6.upper(), "type": "public"}]},
        }

    def _act(self, request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
        address, body = match[1], json.loads(request.content)
        number = body["droplet_id"] if body["type"] == "assign" else None
        refusals = {
            "The floating IP already has a pending event.": address in self._moving,
            "The droplet already has a reserved IP.": number and self._list_held(number, address),
            "The reserved IPv6 is already assigned.": number and ":" in address and self.holders[address],
        }
        for message in (message for message, applies in refusals.items() if applies):
            return httpx2.Response(422, json={"id": "unprocessable_entity", "message": message})
        self._order(address, number)
        return httpx2.Response(201, json={"action": {"id": 1, "status": "in-progress"}})


class AwsAccount(Account):
    """A machine has only its private address, and loses its Elastic IP when it gets another."""

    provider_type, fault, driver = "aws", staticmethod(aws.parse_error_response), aws.Ec2Driver

    def __init__(self) -> None:
        super().__init__({"POST /": self._respond})
        del self.holders[IPV6]

    def describe_node(self, number: int) -> dict[str, tuple[str, ...]]:
        return {"addresses": (f"10.0.0.{number + 1}",), "macs": (self.machines[number].mac,)}

    def _arrive(self, address: str, number: int | None) -> None:
        self.holders |= dict.fromkeys(self._list_held(number, address))
        self.holders[address] = number

    def _respond(self, request: httpx2.Request, match: re.Match[str]) -> httpx2.Response:
        form = dict(parse_qsl(request.content.decode()))
        content = ""
        if form["Action"] == "DescribeAddresses":
            listed = (each for each in self.holders if form.get("Filter.1.Value.1") in (None, each))
            content = _xml(addressesSet="".join(map(self._describe_address, listed)))
        elif form["Action"] == "DescribeInstances":
            content = _xml(instancesSet="".join(map(self._describe, self.machines.values())))
        else:
            assert (form["Action"], form["AllowReassociation"]) == ("AssociateAddress", "true")
            self._order(form["AllocationId"].removeprefix("eipalloc-"), int(form["NetworkInterfaceId"][4:]))
        return httpx2.Response(200, text=_xml(Response=content))

    def _describe_address(self, address: str) -> str:
        number = self.holders[address]
        place = "" if number is None else _xml(instanceId=f"i-{number}") + _describe_interface(number)
        return _xml(item=_xml(publicIp=address, allocationId=f"eipalloc-{address}") + place)

    def _describe(self, machine: Machine) -> str:
        primary = _describe_interface(machine.number) + _xml(macAddress=machine.mac, attachment=_xml(deviceIndex="0"))
        other = _xml(networkInterfaceId="eni-other", macAddress="02:00:00:00:00:00", attachment=_xml(deviceIndex="1"))
        fields = _xml(
            instanceId=f"i-{machine.number}",
            instanceState=_xml(name="running" if machine.is_running else "stopped"),
            ipAddress=next(iter(self._list_held(machine.number, ADDRESS)), machine.public),
            networkInterfaceSet=_xml(item=other) + _xml(item=primary),
            tagSet=_xml(item=_xml(key="Name", value=f"m{machine.number}")),
        )
        return _xml(item=fields)


def _describe_interface(number: int) -> str:
    return _xml(networkInterfaceId=f"eni-{number}", privateIpAddress=f"10.0.0.{number + 1}")


def _xml(**elements: str) -> str:
    return "".join(f"<{name}>{content}</{name}>" for name, content in elements.items())
