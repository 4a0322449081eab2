"""Call cloud providers on behalf of the API, always from the Raft leader.

Using a single node makes it possible to stay within the providers' rate limits.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Literal, cast
from uuid import uuid4

import msgspec
import trio
from msgspec import Struct

from api.interfaces.cloud_types import (
    CloudAway,
    CloudError,
    CloudMissing,
    CloudNetwork,
    CloudRefusal,
    FoundInstances,
    Instance,
    OfferedTypes,
    ProviderProblem,
    SshKey,
)
from consensus.model.cloud_machine import CloudMachine, MachineSpec
from consensus.model.cloud_provider import CloudProvider
from consensus.model.floating_address import FloatingAddress
from consensus.replica.state_machine import StateMachine
from hivemind.cloud.driver_cache import DriverCache
from hivemind.cloud.machine_controller import make_instance_request
from hivemind.cloud.prices import PRICE_WAIT_S, REQUIRED_PRICE_WAIT_S
from runtime.container_access import NodeUnreachable
from runtime.peers.responses import ErrorCodeMapping
from runtime.peers.rpc import NodeRpc, Service


class _Check(Struct, frozen=True, tag=True):
    provider: CloudProvider


class _Instances(Struct, frozen=True, tag=True):
    provider: str


class _Rehearse(Struct, frozen=True, tag=True):
    name: str
    spec: MachineSpec


class _Power(Struct, frozen=True, tag=True):
    provider: str
    instance_id: str
    change: Literal["start", "stop"]


class _Types(Struct, frozen=True, tag=True):
    provider: str
    needs_prices: bool


class _Offers(Struct, frozen=True, tag=True):
    provider: str
    kind: Literal["ssh_keys", "networks"]


class _CheckAddress(Struct, frozen=True, tag=True):
    row: FloatingAddress


_ProviderRequest = _Check | _CheckAddress | _Instances | _Rehearse | _Power | _Types | _Offers


_ERRORS = ErrorCodeMapping(
    CloudError, NodeUnreachable, {"missing": CloudMissing, "refusal": CloudRefusal, "away": CloudAway}
)
ASK: Service[_ProviderRequest, Any] = Service(
    "cloud.ask", cast("Any", _ProviderRequest), object, 30.0, _ERRORS, envelope="content"
)
"""The peer service that forwards a provider request to the leader.

Its timeout is longer than the drivers' own.
"""


class CloudProviderGateway:
    """Forwards cloud provider requests to the leader, and executes them if this node is the leader.

    Args:
        leader: returns the leader's node ID, or None if there is no leader.
        check_address: validates a floating address on the leader, for the `check_address` method.
    """

    def __init__(
        self,
        nodes: NodeRpc,
        fsm: StateMachine,
        drivers: DriverCache,
        *,
        leader: Callable[[], str | None],
        check_address: Callable[[FloatingAddress], Awaitable[None]],
    ) -> None:
        self._nodes = nodes
        self._fsm = fsm
        self._drivers = drivers
        self._leader = leader
        self._check_address = check_address
        nodes.serve(ASK, self._execute_provider_request)

    # -- called by this node's API

    async def check(self, provider: CloudProvider) -> None:
        await self._call_leader(_Check(provider), None)

    async def check_address(self, row: FloatingAddress) -> None:
        await self._call_leader(_CheckAddress(row), None)

    async def instances(self, provider: str = "") -> FoundInstances:
        return await self._call_leader(_Instances(provider), FoundInstances)

    async def dry_run_machine_creation(self, name: str, spec: MachineSpec) -> None:
        await self._call_leader(_Rehearse(name, spec), None)

    async def change_power(self, provider: str, instance_id: str, change: Literal["start", "stop"]) -> None:
        await self._call_leader(_Power(provider, instance_id, change), None)

    async def types(self, provider: str, *, needs_prices: bool = False) -> OfferedTypes:
        return await self._call_leader(_Types(provider, needs_prices), OfferedTypes)

    async def ssh_keys(self, provider: str) -> list[SshKey]:
        return await self._call_leader(_Offers(provider, "ssh_keys"), list[SshKey])

    async def networks(self, provider: str) -> list[CloudNetwork]:
        return await self._call_leader(_Offers(provider, "networks"), list[CloudNetwork])

    async def _call_leader[T](self, question: _ProviderRequest, kind: type[T] | None) -> T:
        """Send a request to the leader, and convert the result to `kind`. Raises CloudError or GatewayError."""
        leader = self._leader()
        if leader is None:
            raise CloudAway("the cluster has no leader, and only the leader calls cloud providers")
        return msgspec.convert(msgspec.to_builtins(await self._nodes.call(leader, ASK, question)), kind)

    # -- on the leader

    async def _execute_provider_request(self, question: _ProviderRequest) -> Any:
        match question:
            case _Check(provider):
                return await (await self._drivers.get_driver(provider)).check()
            case _CheckAddress(address):
                return await self._check_address(address)
            case _Instances(name):
                return await self._list_instances(name)
            case _Rehearse(name, spec):
                provider = self._require_provider(spec.provider)
                row = CloudMachine(name=name, spec=spec, operation=str(uuid4()), created_at_s=0.0)
                cluster = self._fsm.state.cluster
                order = make_instance_request(row, provider, "" if cluster is None else cluster.id, "")
                return await (await self._drivers.get_driver(provider)).perform_dry_run(order)
            case _Power(name, instance_id, change):
                driver = await self._drivers.get_driver(self._require_provider(name))
                instance = next((each for each in await driver.instances() if each.id == instance_id), None)
                if instance is None:
                    raise CloudMissing(f"provider {name!r} has no instance {instance_id!r}")
                return await (driver.start(instance) if change == "start" else driver.stop(instance))
            case _Types(name, needs_prices):
                patience_s = REQUIRED_PRICE_WAIT_S if needs_prices else PRICE_WAIT_S
                return await self._drivers.types(self._require_provider(name), patience_s=patience_s)
            case _Offers(name, kind):
                driver = await self._drivers.get_driver(self._require_provider(name))
                return await (driver.ssh_keys() if kind == "ssh_keys" else driver.networks())

    def _require_provider(self, name: str) -> CloudProvider:
        provider = self._fsm.state.cloud_providers.get(name)
        if provider is None:
            raise CloudMissing(f"there is no cloud provider {name!r}")
        return provider

    async def _list_instances(self, name: str) -> FoundInstances:
        """List the instances of the provider `name`, or of all providers if it is empty.

        An error from a named provider is raised. When listing all providers, errors are returned alongside the other
        providers' instances.
        """
        if name:
            return FoundInstances(
                {name: await (await self._drivers.get_driver(self._require_provider(name))).instances()}, []
            )
        found: dict[str, list[Instance]] = {}
        troubles: list[ProviderProblem] = []

        async def look(provider: CloudProvider) -> None:
            try:
                found[provider.name] = await (await self._drivers.get_driver(provider)).instances()
            except CloudError as error:
                troubles.append(ProviderProblem(provider.name, str(error)))

        async with trio.open_nursery() as nursery:
            for provider in self._fsm.state.cloud_providers.values():
                nursery.start_soon(look, provider)
        return FoundInstances(found, troubles)
