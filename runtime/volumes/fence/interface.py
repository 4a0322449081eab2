"""The kernel operations needed to fence a volume writer, that is, to block its traffic without a lease.

All methods block briefly, and raise FenceError.
"""

from typing import Protocol

from msgspec import Struct

from runtime.engine.base import ContainerState


class FenceError(Exception):
    """A fence cannot be read or changed. The message is shown to users."""


class LeaseTimer(Struct, frozen=True):
    """A lease timer running in the kernel. `ends_at_s` is its expiry in Unix seconds."""

    number: int
    ends_at_s: float


class EnforcedFence(Struct, frozen=True):
    """The state of a fence, as read from the kernel.

    Attributes:
        volumes: the engine names of the volumes that the fence needs a lease on. If empty, all packets pass.
        rest_s: the maximum remaining time for which packets pass.
    """

    volumes: frozenset[str] = frozenset()
    rest_s: float = 0.0


class Fence(Protocol):
    """The packet filter of one network namespace. It outlives the daemon, and each change is atomic."""

    def read(self) -> EnforcedFence:
        """Return the fence's current state in the kernel."""

    def start_timer(self, length_s: float) -> LeaseTimer:
        """Start an additional timer. It does not affect packets until it is passed to `enforce`."""

    def enforce(self, volumes: frozenset[str], timer: LeaseTimer | None) -> None:
        """Let packets pass only while `timer` runs, or block all if it is None. Store `volumes` with the fence."""

    def lift(self) -> None:
        """Remove the fence, so that all packets pass and its volumes are forgotten."""

    def release(self) -> None:
        """Close the handle to the fence, leaving the fence itself in place."""


class FencingKernel(Protocol):
    def check_support(self) -> None:
        """Raise FenceError if this machine does not support fences."""

    def identify_network(self, container: ContainerState) -> int:
        """Return an ID for a running container's network. The ID is not reused until its fence is released."""

    def open(self, container: ContainerState, network: int) -> Fence:
        """Open the fence of the container's network, which `identify_network` has identified as `network`."""
