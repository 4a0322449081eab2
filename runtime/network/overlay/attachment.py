"""The interface through which new containers get their network and DNS resolvers from the overlay."""

from collections.abc import Awaitable, Callable

from msgspec import Struct


class NetworkNotReady(Exception):
    """The overlay is still being set up, or cannot isolate the container. The operation will be retried."""


class NetworkAttachment(Struct, frozen=True):
    """The engine network that a container is connected to, and its DNS resolvers in order of preference."""

    network: str
    resolvers: tuple[str, ...] = ()


Attach = Callable[[], Awaitable[NetworkAttachment | None]]
"""A function that returns a new container's network configuration, or None for the engine's default network.

Raises NetworkNotReady.
"""


Admit = Callable[[str], Awaitable[None]]
"""A function that waits until the containers of the task with this id may start. Raises NetworkNotReady."""


async def allow_every_task_start(task_id: str) -> None:
    """Let every task start at once. This is the `Admit` function for nodes without nftables rules."""


async def attach_default_network() -> None:
    """Select the engine's default network. This is the `Attach` for nodes without an overlay."""
