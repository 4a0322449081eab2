"""Configuration of the node agent, which runs this node's containers."""

from msgspec import Struct

_MAX_PARALLEL_STARTS = 32


class AgentConfig(Struct, frozen=True, kw_only=True):
    """The agent's concurrency limits and timings. The defaults suit a machine with a few cores.

    Attributes:
        offline_start_after_s: if the daemon finds no leader for this long after it starts, tasks are started from the
            node's last known state.
        parallel_starts: the number of containers created or started at once; see `choose_container_start_concurrency`.
        parallel_stops: the number of containers stopped or removed at once. A stop mostly waits for the container's
            grace period, so this can be high.
        parallel_pulls: the number of images pulled at once.
        report_batch_s: how long a status report waits to be batched with others into one log entry. This is shorter
            than a container start.
        progress_batch_s: how long a less urgent status waits to be batched; see `StatusReporter`. This is longer than a
            container start.
        resync_s: the interval between full listings of the containers, in case an event was lost.
        engine_ping_s: the interval between pings to the container engine while it appears healthy.
        engine_retry_first_s, engine_retry_last_s: the initial and maximum delay between attempts to reach an
            unresponsive engine.
    """

    offline_start_after_s: float = 60.0
    parallel_starts: int = 4
    parallel_stops: int = 32
    parallel_pulls: int = 3
    report_batch_s: float = 0.02
    progress_batch_s: float = 0.5
    resync_s: float = 30.0
    engine_ping_s: float = 5.0
    engine_retry_first_s: float = 0.2
    engine_retry_last_s: float = 2.0

    def validate(self) -> None:
        """Raise ValueError, naming the field, if a setting is invalid."""
        for name in ("parallel_starts", "parallel_stops", "parallel_pulls"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name}: expected at least 1, got {getattr(self, name)}")
        for name in ("resync_s", "engine_ping_s", "engine_retry_first_s"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name}: expected more than 0, got {getattr(self, name)}")
        if self.engine_retry_last_s < self.engine_retry_first_s:
            raise ValueError("engine_retry_last_s: expected at least engine_retry_first_s")


def choose_container_start_concurrency(cpu_cores: float) -> int:
    """Return how many containers to start concurrently on a machine with `cpu_cores` cores.

    A start takes 0.2 s of CPU and a little waiting. These times were measured on 2 cores with `scripts/bench/deploy.py
    --floor-parallel`. On one engine, 12 containers take 3.5 s one by one, 2.1 s with 4 at once, and 2.4 s with 8. On
    three engines, 30 containers take 5.5 s with 4 at once. With 8 at once, they take 6.3 s and an eighth more CPU.
    """
    return min(_MAX_PARALLEL_STARTS, round(cpu_cores) + 2)
