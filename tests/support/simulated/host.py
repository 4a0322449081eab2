"""The machine of a simulated node: its clocks, its disk's speed, and what it can reach outside the cluster."""

import contextvars
from collections.abc import Callable
from dataclasses import dataclass, field

from consensus.clock import Clock


@dataclass(eq=False)
class Host:
    """The lists and counters have an entry for each active fault, so that faults can overlap.

    Attributes:
        note: adds a line to the cluster's trace.
        clock: the daemon's `consensus.clock.CLOCK`, which is a global in the product.
        booted_at_s: by the simulation's clock.
    """

    number: int
    address: str
    note: Callable[[str], None]
    clock: Clock = field(default_factory=Clock)
    boots: int = 1
    booted_at_s: float = -60.0
    clock_shifts_s: list[float] = field(default_factory=list)
    fsync_delays_s: list[float] = field(default_factory=list)
    registry_blocks: int = 0
    backup_target_blocks: int = 0

    @property
    def boot_id(self) -> str:
        return f"boot-{self.boots}-of-{self.address}"

    @property
    def fsync_s(self) -> float:
        return sum(self.fsync_delays_s)


current_host = contextvars.ContextVar[Host | None]("current_host", default=None)
"""The machine of the daemon or container that runs the calling code."""


def get_host() -> Host:
    host = current_host.get()
    assert host is not None, "only a daemon or a container has a machine"
    return host
