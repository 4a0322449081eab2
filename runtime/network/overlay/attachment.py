"""The network configuration of new containers."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec import Struct


class NetworkNotReady(Exception):
    """The overlay is still being set up, or cannot isolate the container. The operation is tried again."""


class Attachment(Struct, frozen=True):
    """The engine's network to which a container is connected, and its DNS resolvers in the order of their use."""

    network: str
    resolvers: tuple[str, ...] = ()


Attach = Callable[[], Awaitable[Attachment | None]]
"""Returns the configuration of a new container; None connects it to the engine's default network.
Raises NetworkNotReady."""


Admit = Callable[[str], Awaitable[None]]
"""Returns when the containers of the task with this id may start. Raises NetworkNotReady."""


async def admit_all(task_id: str) -> None:
    """The `Admit` of nodes without packet rules."""


async def default_network() -> None:
    """The `Attach` of nodes without an overlay."""
