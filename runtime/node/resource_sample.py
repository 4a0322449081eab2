"""One sample of a node's CPU, memory and disk usage. Samples are gossiped to all nodes and kept as history."""

from msgspec import Struct


class NodeResourceSample(Struct, frozen=True, kw_only=True, array_like=True):
    """One sample of a node's resource usage.

    Percentages refer to the whole node. `load` is the one-minute load average. The `disk_*` fields describe the file
    system of the data directory.

    The struct is encoded as an array. New fields must go at the end and have a default, so that nodes of different
    versions can read each other's samples.
    """

    timestamp_s: float = 0.0
    cpu_percent: float = 0.0
    load: float = 0.0
    cpu_count: int = 0
    memory_total_bytes: int = 0
    memory_available_bytes: int = 0
    disk_total_bytes: int = 0
    disk_available_bytes: int = 0
    container_count: int = 0

    @property
    def memory_percent(self) -> float:
        return _used_percent(self.memory_total_bytes, self.memory_available_bytes)

    @property
    def disk_percent(self) -> float:
        return _used_percent(self.disk_total_bytes, self.disk_available_bytes)

    @property
    def memory_used_bytes(self) -> int:
        return max(0, self.memory_total_bytes - self.memory_available_bytes)

    @property
    def disk_used_bytes(self) -> int:
        return max(0, self.disk_total_bytes - self.disk_available_bytes)


def _used_percent(total: int, available: int) -> float:
    return round(100.0 * (total - available) / total, 1) if total > 0 else 0.0
