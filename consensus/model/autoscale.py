"""Autoscaling settings, with which the cluster adjusts an app's replica count to its CPU usage."""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

Bound = Annotated[int, Meta(ge=1, le=100_000)]


class Autoscale(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Keeps the mean CPU use of an app's replicas near `cpu_target`, with `min` to `max` replicas.

    Attributes:
        min, max: the replica count's bounds.
        cpu_target: a percentage of the replica's CPU request, or of one core without a request.
        tolerance: the relative deviation from the target that causes no scaling, as in Kubernetes.
        up_window: scales up only to the lowest recommendation in this period, to ignore short peaks.
        down_window: scales down only to the highest recommendation in this period, as in Kubernetes.
    """

    min: Bound
    max: Bound
    cpu_target: Annotated[int, Meta(ge=1, le=1000)]
    tolerance: Annotated[float, Meta(ge=0, le=0.9)] = 0.1
    up_window: Duration = 0
    down_window: Duration = "5m"

    @property
    def up_window_s(self) -> float:
        return duration_s(self.up_window)

    @property
    def down_window_s(self) -> float:
        return duration_s(self.down_window)

    def clamp(self, replicas: int) -> int:
        """Clamp `replicas` to the range from `min` to `max`."""
        return max(self.min, min(self.max, replicas))

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield the validation errors that the types cannot catch, as (field, message)."""
        if self.max < self.min:
            yield "max", f"expected at least min ({self.min}), got {self.max}"
        yield from duration_problems(self, ("up_window", "down_window"))


class Autoscaled(Struct, frozen=True, kw_only=True):
    """The autoscaler's last change to an app's replica count. `at_s` is in Unix seconds."""

    at_s: float
    previous_replicas: int
    replicas: int
    reason: str
