"""An in-memory, size-bounded store for the usage history of a node and its containers. Does no I/O."""

import math
from array import array
from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec
from msgspec import Struct

from consensus.model.namespace import strip_namespace
from runtime.usage_history.series import CPU, MEMORY, METRIC_COUNT, REQUEST_METRIC_COUNT, Sample, Series
from runtime.usage_history.usage import Usage, UsageQuery, UsageSeries

SLOT_S = 15
"""The length of a time slot, which is the interval between two samples. All nodes sample at multiples of it."""
KEPT_SLOTS = 6 * 3600 // SLOT_S
MAX_SAMPLES = 600_000
"""The limit on stored samples, which take at most 12 MB. With more than 400 containers, the history gets shorter."""
MAX_REQUEST_SAMPLES = 300_000
"""The limit on request samples of individual replicas, which may run on any node. They take at most 4 MB.

Exceeding the limit shortens only the request history of replicas.
"""
MAX_DELETED_CONTAINERS = 200
"""The number of containers of deleted apps and jobs whose samples are kept."""
_SERIES_COST = 20
"""The memory overhead of a series, expressed as a number of samples."""


class ContainerOwner(Struct, frozen=True, array_like=True):
    """The key and namespace of the app or job that a container belongs to."""

    app: str
    namespace: str


class RequestSamples(Struct, frozen=True):
    """The request rates in one time slot, for the apps and the replicas (on any node) that received requests.

    `replicas` maps a replica's id to its owner and its sample.
    """

    apps: Mapping[ContainerOwner, Sample] = {}
    replicas: Mapping[str, tuple[ContainerOwner, Sample]] = {}


_NO_REQUESTS = RequestSamples()


class _SerializedSeries(Struct, frozen=True, array_like=True):
    start: int
    figures: list[bytes]
    owner: ContainerOwner | None = None


class _HistoryFile(Struct, frozen=True, kw_only=True):
    slot_s: int
    node: _SerializedSeries
    containers: dict[str, _SerializedSeries]
    requests: list[_SerializedSeries] = []
    replica_requests: dict[str, _SerializedSeries] = {}


class UsageStore:
    """Holds the usage samples of the last hours.

    Attributes:
        node: the samples of the machine itself. A time slot that is missing here was not sampled at all.
    """

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self.node = Series(0)
        self._containers: dict[str, Series] = {}
        self._owners: dict[str, ContainerOwner] = {}
        self._requests: dict[ContainerOwner, Series] = {}
        self._replica_requests: dict[tuple[str, ContainerOwner], Series] = {}

    def add_slot_samples(
        self,
        slot: int,
        node: Sample,
        containers: Mapping[str, tuple[ContainerOwner, Sample]],
        requests: RequestSamples = _NO_REQUESTS,
    ) -> None:
        """Add the samples of a time slot, which must be later than all previous slots."""
        if self.node.end - slot > KEPT_SLOTS:
            # The stored history came from a clock that was ahead, and would block new samples until that time.
            self._drop_old_samples(self.node.end + KEPT_SLOTS)
            self.node = Series(slot)
        if not len(self.node.figures[0]):
            self.node.start = slot
        if slot < self.node.end:
            return  # the clock was set back
        if slot - self.node.end > KEPT_SLOTS:
            self.node = Series(slot)
        self.node.put(slot, node)
        for container_id, (owner, sample) in containers.items():
            self._owners.setdefault(container_id, owner)
            _append_sample(self._containers, container_id, slot, sample)
        for owner, sample in requests.apps.items():
            _append_sample(self._requests, owner, slot, sample)
        for replica, (owner, sample) in requests.replicas.items():
            _append_sample(self._replica_requests, (replica, owner), slot, sample)
        self._drop_old_samples(slot)

    def drop_deleted_app_history(self, exists: Callable[[ContainerOwner], bool]) -> None:
        """Drop the history of deleted apps and jobs, except for the `MAX_DELETED_CONTAINERS` newest containers.

        If each deploy or job has a new name, their history would otherwise displace the history of running containers.
        """
        deleted = [name for name, owner in self._owners.items() if not exists(owner)]
        for name in _list_keys_to_evict(self._containers, deleted):
            del self._containers[name], self._owners[name]
        for key in _list_keys_to_evict(
            self._replica_requests, [key for key in self._replica_requests if not exists(key[1])]
        ):
            del self._replica_requests[key]

    def _drop_old_samples(self, slot: int) -> None:
        first = _compute_first_kept_slot(slot, self._replica_requests.values(), MAX_REQUEST_SAMPLES)
        _drop_samples_before_slot(self._replica_requests, first)
        first = _compute_first_kept_slot(slot, [*self._containers.values(), *self._requests.values()], MAX_SAMPLES)
        self.node.drop_before(first)
        _drop_samples_before_slot(self._containers, first)
        for container_id in self._owners.keys() - self._containers.keys():
            del self._owners[container_id]
        _drop_samples_before_slot(self._requests, first)

    def read(self, query: UsageQuery) -> list[UsageSeries]:
        """Return the mean usage per interval for a query. An app's sum includes each container only while it ran."""
        steps = QueryIntervals(query, self.node)
        if query.by == "node":
            return [
                UsageSeries(name=self._node_id, usage=steps.compute_mean_usage([self.node], self._requests.values()))
            ]
        chosen = {container_id: owner for container_id, owner in self._owners.items() if _matches_query(query, owner)}
        groups: dict[tuple[str, ContainerOwner], list[Series]] = {}
        for container_id, owner in chosen.items():
            series = self._containers[container_id]
            if steps.overlaps_series(series):
                name = container_id if query.by == "container" else owner.app
                groups.setdefault((name, owner), []).append(series)
        # This includes requests to apps and containers on other nodes.
        all_requests = self._replica_requests
        if query.by == "app":
            all_requests = {(owner.app, owner): series for owner, series in self._requests.items()}
        requests = {
            (name, owner): [series]
            for (name, owner), series in all_requests.items()
            if steps.overlaps_series(series) and _matches_query(query, owner)
        }
        return [
            UsageSeries(
                name=name,
                namespace=owner.namespace,
                app=owner.app,
                usage=steps.compute_mean_usage(groups.get((name, owner), ()), requests.get((name, owner), ())),
            )
            for name, owner in sorted(groups.keys() | requests.keys(), key=lambda item: item[0])
        ]

    def serialize(self) -> bytes:
        containers = {name: _serialize_series(series, self._owners[name]) for name, series in self._containers.items()}
        file = _HistoryFile(
            slot_s=SLOT_S,
            node=_serialize_series(self.node),
            containers=containers,
            requests=[_serialize_series(series, owner) for owner, series in self._requests.items()],
            replica_requests={
                name: _serialize_series(series, owner) for (name, owner), series in self._replica_requests.items()
            },
        )
        return msgspec.msgpack.encode(file)

    def restore(self, data: bytes) -> None:
        """Load what `serialize` returned. Raises msgspec.DecodeError."""
        file = msgspec.msgpack.decode(data, type=_HistoryFile)
        if file.slot_s != SLOT_S:
            return
        self.node = _deserialize_series(file.node)
        rows = {name: row for name, row in file.containers.items() if row.owner is not None}
        self._containers = {name: _deserialize_series(row) for name, row in rows.items()}
        self._owners = {name: row.owner for name, row in rows.items() if row.owner is not None}
        self._requests = {
            row.owner: _deserialize_series(row, REQUEST_METRIC_COUNT) for row in file.requests if row.owner is not None
        }
        self._replica_requests = {
            (name, row.owner): _deserialize_series(row, REQUEST_METRIC_COUNT)
            for name, row in file.replica_requests.items()
            if row.owner is not None
        }


def _append_sample[Key: (str, ContainerOwner, tuple[str, ContainerOwner])](
    all_series: dict[Key, Series], key: Key, slot: int, sample: Sample
) -> None:
    series = all_series.get(key)
    if series is None or slot - series.end > KEPT_SLOTS:
        series = all_series[key] = Series(slot, count=len(sample))
    series.put(slot, sample)


def _list_keys_to_evict[Key: (str, ContainerOwner, tuple[str, ContainerOwner])](
    all_series: dict[Key, Series], keys: list[Key]
) -> list[Key]:
    """Return the keys to evict: all but the `MAX_DELETED_CONTAINERS` whose series end latest."""
    return sorted(keys, key=lambda key: all_series[key].end)[:-MAX_DELETED_CONTAINERS]


def _compute_first_kept_slot(slot: int, known: Collection[Series], most_samples: int) -> int:
    """Return the first slot to keep, so that the series hold about `most_samples` samples up to `slot`."""
    samples = sum(series.end - series.start + _SERIES_COST for series in known)
    if samples <= most_samples:
        return slot + 1 - KEPT_SLOTS
    length = slot + 1 - min(series.start for series in known)
    return slot + 1 - min(KEPT_SLOTS, length * most_samples // samples)


def _drop_samples_before_slot[Key: (str, ContainerOwner, tuple[str, ContainerOwner])](
    all_series: dict[Key, Series], slot: int
) -> None:
    for key, series in list(all_series.items()):
        series.drop_before(slot)
        if series.end <= slot:
            del all_series[key]


def _serialize_series(series: Series, owner: ContainerOwner | None = None) -> _SerializedSeries:
    return _SerializedSeries(series.start, [figure.tobytes() for figure in series.figures], owner)


def _matches_query(query: UsageQuery, owner: ContainerOwner) -> bool:
    return query.namespace in ("", owner.namespace) and query.app in ("", strip_namespace(owner.app))


def _deserialize_series(row: _SerializedSeries, count: int = METRIC_COUNT) -> Series:
    figures = tuple(array("f") for _ in range(count))
    for figure, data in zip(figures, row.figures, strict=False):
        figure.frombytes(data[: len(data) // 4 * 4])
    length = min(map(len, figures))
    for figure in figures:
        del figure[length:]
    return Series(row.start, figures)


class QueryIntervals:
    """Splits a query's time range into intervals, and averages series over each interval.

    A mean covers only the slots in which the node was sampled.
    """

    def __init__(self, query: UsageQuery, node: Series) -> None:
        self._slots = max(1, query.step_s // SLOT_S)
        self._first = int(query.since_s // SLOT_S) // self._slots * self._slots
        self._count = count_intervals(query)
        # The first sample after a start has no rates.
        self._with_rates = self._count_samples_per_interval(node, CPU)
        self._with_memory = self._count_samples_per_interval(node, MEMORY)

    def overlaps_series(self, series: Series) -> bool:
        """Return whether the series has samples in the queried intervals."""
        return series.end > self._first and series.start < self._first + self._count * self._slots

    def compute_mean_usage(self, group: Iterable[Series], requests: Iterable[Series] = ()) -> Usage:
        """Sum the container series in `group` and the series in `requests`, and return the means per interval."""
        usage = self._lists(list(group), METRIC_COUNT)
        led = self._lists(list(requests), REQUEST_METRIC_COUNT)
        return Usage(
            cpu=usage[0],
            memory=usage[1],
            received=usage[2],
            sent=usage[3],
            connections=usage[4],
            requests=led[0],
            errors=led[1],
            response=led[2],
        )

    def _lists(self, group: list[Series], count: int) -> list[list[float | None]]:
        lists: list[list[float | None]] = []
        for number in range(count):
            sampled = self._with_memory if count == METRIC_COUNT and number == MEMORY else self._with_rates
            sums = [0.0] * self._count
            known = [False] * self._count
            for series in group:
                self._add_to_interval_sums(series, series.figures[number], sums, known)
            lists.append(
                [
                    _round_to_float32_digits(total / count) if is_known and count else None
                    for total, count, is_known in zip(sums, sampled, known, strict=True)
                ]
            )
        return lists

    def _get_interval_slice(self, series: Series, step: int) -> slice:
        """Return the slice of a series' arrays that belongs to interval number `step`."""
        begin = self._first + step * self._slots - series.start
        return slice(max(0, begin), max(0, begin + self._slots))

    def _count_samples_per_interval(self, node: Series, number: int) -> list[int]:
        """Count the node's samples of one metric in each interval."""
        figure = node.figures[number]
        return [
            sum(not math.isnan(value) for value in figure[self._get_interval_slice(node, step)])
            for step in range(self._count)
        ]

    def _add_to_interval_sums(self, series: Series, figure: array[float], sums: list[float], known: list[bool]) -> None:
        first = max(0, (series.start - self._first) // self._slots)
        last = min(self._count, (series.end - self._first - 1) // self._slots + 1)
        for step in range(first, last):
            values = figure[self._get_interval_slice(series, step)]
            total = math.fsum(values)
            if math.isnan(total):
                present = [value for value in values if not math.isnan(value)]
                if not present:
                    continue
                total = math.fsum(present)
            sums[step] += total
            known[step] = True


def count_intervals(query: UsageQuery) -> int:
    """Return the number of intervals that the query covers, including those of `since_s` and `until_s`."""
    step_s = max(SLOT_S, query.step_s // SLOT_S * SLOT_S)
    return int(query.until_s // step_s) - int(query.since_s // step_s) + 1


def _round_to_float32_digits(value: float) -> float:
    """Round to 6 significant digits, the precision of the stored 32-bit floats."""
    return float(f"{value:.6g}")
