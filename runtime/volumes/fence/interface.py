"""What the keeper of the fences needs from the kernel. All methods block briefly, and raise FenceError."""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from runtime.engine.base import ContainerState


class FenceError(Exception):
    """A fence cannot be read or changed. The text is for users."""


class Timer(Struct, frozen=True):
    """A timer that runs in the kernel. `ends_at_s` is its end in Unix seconds."""

    number: int
    ends_at_s: float


class Enforced(Struct, frozen=True):
    """A fence as the kernel has it.

    Attributes:
        volumes: the engine's names of the volumes that it needs a lease on. Without any, all packets pass.
        rest_s: how long it stays open at most.
    """

    volumes: frozenset[str] = frozenset()
    rest_s: float = 0.0


class Fence(Protocol):
    """The fence of one network, which outlives the daemon. Each change happens as a whole, or not at all."""

    def read(self) -> Enforced:
        """Return what the kernel enforces."""

    def start_timer(self, length_s: float) -> Timer:
        """Start another timer. It has no effect on packets yet."""

    def enforce(self, volumes: frozenset[str], timer: Timer | None) -> None:
        """Pass packets only while `timer` runs, and none if it is None. Remember `volumes`."""

    def lift(self) -> None:
        """Pass all packets, and forget the volumes."""

    def release(self) -> None:
        """Give up the access to the fence, which stays as it is."""


class Kernel(Protocol):
    def check(self) -> None:
        """Raise FenceError if this machine cannot have fences."""

    def locate(self, container: ContainerState) -> int:
        """Return a number for the network of a running container. It is not reused until its fence is released."""

    def open(self, container: ContainerState, network: int) -> Fence:
        """Return the fence of the network that `locate` has found for the container."""
