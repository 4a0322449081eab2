"""Samples the node's load and its CPU, memory and disk usage, for gossip and a short local history."""

import math
import os
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

import msgspec
import psutil
import structlog
import trio

from runtime.node.resource_sample import NodeResourceSample

log = structlog.get_logger()

SAMPLE_S = 5.0
"""The sampling interval: about the time in which gossip reaches all nodes. A sample takes about 0.2 ms."""
NODES_PER_SAMPLE = 20
"""The maximum number of samples that a node receives per interval. In larger clusters, nodes publish only some of their
samples.
"""
HISTORY_LENGTH = 120
MAX_PACKED_BYTES = 256


def encode_sample(vitals: NodeResourceSample) -> bytes:
    """Encode a sample for gossip, in at most `MAX_PACKED_BYTES`."""
    return msgspec.msgpack.encode(vitals)


def unpack(data: bytes) -> NodeResourceSample | None:
    """Decode a sample. Return None if `data` is invalid, as it may be from a node of another version."""
    if len(data) > MAX_PACKED_BYTES:
        return None
    try:
        return msgspec.msgpack.decode(data, type=NodeResourceSample)
    except msgspec.DecodeError:
        return None


class ResourceSampler:
    """Takes a sample every `sample_s` seconds, and passes it to `publish` in encoded form.

    `count_nodes` returns the cluster's size. The larger the cluster, the fewer samples are published.

    Attributes:
        newest: the latest sample; None before the first.
        history: the last `HISTORY_LENGTH` samples, oldest first.
    """

    def __init__(
        self,
        data_dir: Path,
        *,
        containers: Callable[[], int],
        publish: Callable[[bytes], None],
        count_nodes: Callable[[], int],
        sample_s: float = SAMPLE_S,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        self._data_dir = data_dir
        self._containers = containers
        self._publish = publish
        self._count_nodes = count_nodes
        self._sample_s = sample_s
        self._now_s = now_s
        self.newest: NodeResourceSample | None = None
        self.history: deque[NodeResourceSample] = deque(maxlen=HISTORY_LENGTH)
        # psutil measures CPU use since the previous call, so the first result is meaningless.
        psutil.cpu_percent(interval=None)

    def sample(self) -> NodeResourceSample:
        """Take a sample now. Raises OSError."""
        memory = psutil.virtual_memory()
        disk = psutil.disk_usage(str(self._data_dir))
        vitals = NodeResourceSample(
            timestamp_s=self._now_s(),
            cpu_percent=psutil.cpu_percent(interval=None),
            load=round(os.getloadavg()[0], 2),
            cpu_count=os.cpu_count() or 1,
            memory_total_bytes=memory.total,
            memory_available_bytes=memory.available,
            disk_total_bytes=disk.total,
            disk_available_bytes=disk.free,
            container_count=self._containers(),
        )
        self.newest = vitals
        self.history.append(vitals)
        return vitals

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Take and publish samples until cancelled."""
        task_status.started()
        since_published = math.inf
        while True:
            try:
                vitals = self.sample()
                since_published += 1
                if since_published * NODES_PER_SAMPLE >= self._count_nodes():
                    since_published = 0
                    self._publish(encode_sample(vitals))
            except OSError as error:
                log.warning("vitals_not_sampled", reason=str(error))
            await trio.sleep(self._sample_s)
