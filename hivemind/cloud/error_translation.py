"""Wrap cloud drivers so that malformed or slow provider responses raise CloudAway (provider unavailable)."""

from collections.abc import Awaitable

import structlog
import trio

from api.interfaces.cloud_types import CloudAway, CloudNetwork, Instance, InstanceType, SshKey
from hivemind.cloud.addresses.driver import AddressDriver, CandidateHost, ProviderAddress
from hivemind.cloud.driver import Driver, InstanceRequest

log = structlog.get_logger()
RESPONSE_TIMEOUT_S = 25.0
"""The timeout for a provider call. It is below the 30 s that API clients wait."""
ADDRESS_RESPONSE_TIMEOUT_S = 12.0
"""The timeout for floating address calls.

It is shorter than other timeouts because a site is down while the address moves. Calls can hang on AWS, where a leader
that gains or loses an address also loses its open connections.
"""
_PARSE_ERRORS = (LookupError, TypeError, ValueError, AttributeError, SyntaxError)
"""The errors that parsing a response may raise.

`SyntaxError` is the base class of the XML parser's error. Listing it avoids importing the parser.
"""


async def await_provider_response[T](provider: str, answer: Awaitable[T], *, within_s: float = RESPONSE_TIMEOUT_S) -> T:
    """Await the driver call `answer`, and raise CloudAway if it times out or cannot parse the response.

    `provider` is the provider's name, for error messages.
    """
    try:
        with trio.fail_after(within_s):
            return await answer
    except trio.TooSlowError as error:
        raise CloudAway(f"provider {provider!r} has not responded within {within_s:.0f} s") from error
    except _PARSE_ERRORS as error:
        log.warning("cloud_answer_unreadable", provider=provider, exc_info=error)
        raise CloudAway(f"unexpected response from provider {provider!r}: {error!r}") from error


class ErrorTranslatingDriver:
    """A `Driver` wrapper that converts timeouts and parse errors to CloudAway.

    After such an error, the request may still have taken effect. `provider` is the name to use in error messages.
    """

    def __init__(self, provider: str, driver: Driver) -> None:
        self._provider = provider
        self._driver = driver

    async def check(self) -> None:
        await self._await_response(self._driver.check())

    async def instances(self, operation: str = "") -> list[Instance]:
        return await self._await_response(self._driver.instances(operation))

    async def create(self, order: InstanceRequest) -> Instance:
        return await self._await_response(self._driver.create(order), within_s=float("inf"))

    async def perform_dry_run(self, order: InstanceRequest) -> None:
        await self._await_response(self._driver.perform_dry_run(order))

    async def delete(self, instance: Instance) -> None:
        await self._await_response(self._driver.delete(instance))

    async def start(self, instance: Instance) -> None:
        await self._await_response(self._driver.start(instance))

    async def stop(self, instance: Instance) -> None:
        await self._await_response(self._driver.stop(instance))

    async def types(self) -> list[InstanceType]:
        return await self._await_response(self._driver.types())

    async def ssh_keys(self) -> list[SshKey]:
        return await self._await_response(self._driver.ssh_keys())

    async def networks(self) -> list[CloudNetwork]:
        return await self._await_response(self._driver.networks())

    async def _await_response[T](self, answer: Awaitable[T], *, within_s: float = RESPONSE_TIMEOUT_S) -> T:
        return await await_provider_response(self._provider, answer, within_s=within_s)


class ErrorTranslatingAddressDriver:
    """An `AddressDriver` wrapper that converts timeouts and parse errors to CloudAway."""

    def __init__(self, provider: str, driver: AddressDriver) -> None:
        self._provider = provider
        self._driver = driver

    async def find_address(self, address: str) -> ProviderAddress:
        return await self._await_response(self._driver.find_address(address))

    async def list_hosts(self, address: ProviderAddress) -> list[CandidateHost]:
        return await self._await_response(self._driver.list_hosts(address))

    async def assign_address(self, address: ProviderAddress, host: CandidateHost) -> None:
        await self._await_response(self._driver.assign_address(address, host))

    async def _await_response[T](self, answer: Awaitable[T]) -> T:
        return await await_provider_response(self._provider, answer, within_s=ADDRESS_RESPONSE_TIMEOUT_S)
