"""Restart policies: whether and when a replica that has exited or is unhealthy is restarted."""

from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct

from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s


class RestartPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Whether and when a container is restarted on its node.

    Attributes:
        policy: `on-failure` does not restart after exit code 0. With `no`, unhealthy replicas keep running, too.
        max_attempts: the number of restarts after which the replica counts as permanently failed; unlimited by default.
        window: the period over which `max_attempts` is counted; by default the replica's whole life.
        backoff: the delay before the first restart. It doubles each time, and resets after a 10 s run, as in Docker.
        max_backoff: the longest delay.
    """

    policy: Literal["always", "on-failure", "no"] = "always"
    max_attempts: Annotated[int, Meta(ge=1, le=100_000)] | None = None
    window: Duration | None = None
    backoff: Duration = "100ms"
    max_backoff: Duration = "1m"

    @property
    def window_s(self) -> float | None:
        return None if self.window is None else duration_s(self.window)

    @property
    def backoff_s(self) -> float:
        return duration_s(self.backoff)

    @property
    def max_backoff_s(self) -> float:
        return duration_s(self.max_backoff)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        invalid = list(duration_problems(self, ("window", "backoff", "max_backoff"), positive=("window", "backoff")))
        yield from invalid
        if not invalid and self.max_backoff_s < self.backoff_s:
            yield "max_backoff", f"expected at least backoff ({self.backoff}), got {self.max_backoff}"
        if self.window is not None and self.max_attempts is None:
            yield "window", "expected max_attempts, too: without it, restarts have no limit"
