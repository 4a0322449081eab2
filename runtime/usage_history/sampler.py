"""Periodically sample the resource usage of this node and its containers, and save the history in a file."""

import itertools
import time
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from pathlib import Path

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus.model.task import Task
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.namespace_ownership import name_resource
from consensus.replica.state_machine import StateMachine
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from runtime import labels
from runtime.engine.base import ContainerState, ContainerUsage, Engine
from runtime.engine.errors import EngineError
from runtime.peers.rpc import Service
from runtime.proxy.request_metrics import RequestCounts, RequestTotals
from runtime.usage_history.container_counters import UsageReader
from runtime.usage_history.host_counters import read_host_usage
from runtime.usage_history.series import NONE, Sample
from runtime.usage_history.store import SLOT_S, ContainerOwner, RequestSamples, UsageStore
from runtime.usage_history.usage import UsageQuery, UsageSeries

log = structlog.get_logger()


SAVE_SLOTS = 20
"""The file is saved every 5 minutes, and when the daemon stops."""
MAX_REMOTE_QUERIES = 30
"""How many containers a remote engine is queried for in each sampling interval. The rest keep their previous values."""
ASK_TIMEOUT_S = 10.0


class ReplicaUsage(Struct, frozen=True, kw_only=True):
    """The cumulative resource usage of a replica's containers since they started."""

    owner: ContainerOwner
    used: ContainerUsage


class _CounterReading(Struct, frozen=True):
    at_s: float
    used: ContainerUsage


READ_USAGE = Service("usage.read", UsageQuery, list[UsageSeries], envelope="")


class UsageSampler:
    """Samples the resource usage of this node and its containers, and serves queries of the history.

    Args:
        containers: returns the running containers of this node by id.
        local: whether the containers' processes are on this machine.
        requests: returns the total number of HTTP requests that each app and each replica has received.

    Attributes:
        newest: the latest usage reading of each replica, by replica id.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        engine: Engine,
        containers: Callable[[], Mapping[str, ContainerState]],
        *,
        folder: Path,
        local: bool,
        requests: Callable[[], Awaitable[RequestTotals]] | None = None,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        self._fsm = fsm
        self._engine = engine
        self._containers = containers
        self._path = folder / "usage-history"
        self._local = local
        self._count_requests = requests
        self._now_s = now_s
        self._reader = UsageReader()
        self._store = UsageStore(node_id)
        # Threads read the store, and must not do so while it changes.
        self._lock = trio.Lock()
        self._host: _CounterReading | None = None
        self._readings: dict[str, _CounterReading] = {}
        self._samples: dict[str, Sample] = {}
        self._requests = RequestTotals()
        self.newest: Mapping[str, ReplicaUsage] = {}

    async def read(self, query: UsageQuery) -> list[UsageSeries]:
        async with self._lock:
            return await trio.to_thread.run_sync(self._store.read, query)

    async def run(self) -> None:
        """Take a sample every `SLOT_S` and save the history periodically, until cancelled."""
        await trio.to_thread.run_sync(self._load_history)
        try:
            await self.sample()
            for number in itertools.count(1):
                await trio.sleep(SLOT_S - self._now_s() % SLOT_S)
                await self.sample()
                if number % SAVE_SLOTS == 0:
                    await trio.to_thread.run_sync(self._save)
        finally:
            self._save()

    async def sample(self) -> None:
        """Take a sample now. The first call only sets the baseline."""
        containers = self._containers()
        now_s = self._now_s()
        try:
            host = await trio.to_thread.run_sync(read_host_usage)
            used = await self._read_container_usage(containers.values())
            requests = RequestTotals() if self._count_requests is None else await self._count_requests()
        except OSError as error:
            log.warning("usage_not_sampled", reason=str(error))
            return
        before, self._host = self._host, _CounterReading(now_s, host)
        state, replicas = self._fsm.state, dict[str, tuple[ContainerOwner, Sample]]()
        newest: dict[str, ReplicaUsage] = {}
        readings, samples = dict[str, _CounterReading](), dict[str, Sample]()
        for container_id, container in containers.items():
            task = state.tasks.get(labels.get_parent_task_id(container_id))
            engine_id, last = container.engine_id, self._readings.get(container.engine_id)
            if engine_id in used:
                reading = _CounterReading(now_s, used[engine_id])
                sample = _compute_sample(last, reading, began_s=container.started_at_s or 0.0)
            elif last is not None and not self._local:
                reading, sample = last, self._samples[engine_id]
            else:
                continue
            readings[engine_id], samples[engine_id] = reading, sample
            if task is None or _is_of_earlier_owner(state, task.id):
                continue
            owner = _get_task_owner(state, task)
            if task.id in replicas:
                sample = _combine_samples(replicas[task.id][1], sample)
                reading = _CounterReading(now_s, _add_cpu_and_memory(newest[task.id].used, reading.used))
            replicas[task.id] = owner, sample
            newest[task.id] = ReplicaUsage(owner=owner, used=reading.used)
        self._readings, self._samples, self.newest = readings, samples, newest
        earlier, self._requests = self._requests, requests
        if before is not None:
            # The metrics belong to the sampling interval that has just ended.
            node = _compute_sample(before, self._host, began_s=0.0)
            async with self._lock:
                self._store.add_slot_samples(
                    round(now_s / SLOT_S) - 1,
                    node,
                    replicas,
                    _compute_request_rates(state, earlier, requests, now_s - before.at_s),
                )
                self._store.drop_deleted_app_history(lambda owner: owner.app in state.apps or owner.app in state.jobs)

    async def _read_container_usage(self, containers: Iterable[ContainerState]) -> dict[str, ContainerUsage]:
        """Return the containers' cumulative usage, by engine id. Raises OSError."""
        if self._local:
            return await trio.to_thread.run_sync(self._reader.read, list(containers))
        oldest = sorted(containers, key=lambda each: self._get_last_read_time_s(each.engine_id))[:MAX_REMOTE_QUERIES]
        used: dict[str, ContainerUsage] = {}
        with trio.move_on_after(ASK_TIMEOUT_S):
            for container in oldest:
                try:
                    used[container.engine_id] = await self._engine.usage(container.engine_id)
                except EngineError:
                    continue  # it has exited, or the engine does not respond
        return used

    def _get_last_read_time_s(self, engine_id: str) -> float:
        reading = self._readings.get(engine_id)
        return 0.0 if reading is None else reading.at_s

    def _load_history(self) -> None:
        """Load the saved history. If the file is missing or damaged, start with an empty history."""
        try:
            self._store.restore(zlib.decompress(self._path.read_bytes()))
        except FileNotFoundError:
            return
        except (OSError, zlib.error, msgspec.DecodeError) as error:
            log.warning("usage_history_unreadable", reason=str(error))

    def _save(self) -> None:
        new = self._path.with_suffix(".new")
        try:
            new.write_bytes(zlib.compress(self._store.serialize(), 1))
            new.replace(self._path)
        except OSError as error:
            log.warning("usage_history_not_saved", reason=str(error))


def _compute_sample(before: _CounterReading | None, now: _CounterReading, *, began_s: float) -> Sample:
    """Compute a sample of rates from two counter readings. `began_s` is the time at which the counters were 0."""
    if before is None or before.used.cpu_s > now.used.cpu_s:
        before = None if before is None and began_s < now.at_s - 2 * SLOT_S else _CounterReading(began_s, _ZERO)
    memory = float(now.used.memory_bytes)
    if before is None or now.at_s <= before.at_s:
        return (NONE, memory, NONE, NONE, NONE)
    # A container that began within the slot counts only for that part.
    passed_s = max(now.at_s - before.at_s, float(SLOT_S) if before.used is _ZERO else 0.0)

    def rate(now: float | None, before: float | None) -> float:
        return NONE if now is None else max(0.0, now - (before or 0)) / passed_s

    return (
        rate(now.used.cpu_s, before.used.cpu_s),
        memory,
        rate(now.used.received_bytes, before.used.received_bytes),
        rate(now.used.sent_bytes, before.used.sent_bytes),
        rate(now.used.connections, before.used.connections),
    )


def _is_of_earlier_owner(state: State, task_id: str) -> bool:
    """Return whether a task is still stopping although its namespace has a new owner, who may read later samples."""
    return name_resource("tasks", task_id) in state.retained_rows


def _get_task_owner(state: State, task: Task) -> ContainerOwner:
    spec = state.specs.get((task.app, task.revision))
    return ContainerOwner(task.app, "" if spec is None else spec.namespace)


def _compute_request_rates(state: State, before: RequestTotals, now: RequestTotals, passed_s: float) -> RequestSamples:
    """Compute the request rates of the apps and replicas that received requests since `before`."""
    if passed_s <= 0:
        return RequestSamples()

    def samples[Key: (str, tuple[str, str])](
        old: Mapping[Key, RequestCounts], new: Mapping[Key, RequestCounts]
    ) -> Iterator[tuple[Key, Sample]]:
        for key, total in new.items():
            known = old.get(key, RequestCounts())
            if total != known:
                answers, errors = total.count - known.count, total.answers[-1] - known.answers[-1]
                yield key, [each / passed_s for each in (answers, errors, total.response_s - known.response_s)]

    homes_of_apps, tasks = make_namespace_lookup(state, "apps"), state.tasks
    return RequestSamples(
        {
            ContainerOwner(find_or_make_row_key(homes_of_apps, namespace, name), namespace): sample
            for (namespace, name), sample in samples(before.apps, now.apps)
        },
        {
            task_id: (_get_task_owner(state, tasks[task_id]), sample)
            for task_id, sample in samples(before.replicas, now.replicas)
            if task_id in tasks and not _is_of_earlier_owner(state, task_id)
        },
    )


_ZERO = ContainerUsage(cpu_s=0.0, memory_bytes=0)


def _combine_samples(first: Sample, second: Sample) -> Sample:
    """Combine the samples of two containers of one replica. They share a network, so traffic is counted once."""
    return (first[0] + second[0], first[1] + second[1], *first[2:])


def _add_cpu_and_memory(first: ContainerUsage, second: ContainerUsage) -> ContainerUsage:
    return msgspec.structs.replace(
        first, cpu_s=first.cpu_s + second.cpu_s, memory_bytes=first.memory_bytes + second.memory_bytes
    )
