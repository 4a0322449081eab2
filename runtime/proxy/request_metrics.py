"""Per-app and per-replica request metrics, collected from the counters of HAProxy's workers.

Each worker counts separately and loses its counts when it exits, so the totals are accumulated here. Source: management
manual of HAProxy 2.6, §9.1.
"""

import math
from collections.abc import Mapping
from operator import itemgetter

import trio
from msgspec import Struct
from msgspec.structs import replace

from runtime.proxy import request_holding
from runtime.proxy.durable_responses import parse_target_name
from runtime.proxy.haproxy import Haproxy, ProxyError
from runtime.proxy.route_targets import parse_app_from_target_name

STATUS_CLASSES = ("1xx", "2xx", "3xx", "4xx", "5xx")
_BACKENDS_AND_SERVERS = 2 | 4
"""Bit mask of the object types to request from `show stat`."""
_BACKEND = "BACKEND"
_COLUMNS = ("pxname", "svname", *(f"hrsp_{name}" for name in STATUS_CLASSES), "rtime", "bin", "bout")


class RequestCounts(Struct, frozen=True, kw_only=True):
    """Metrics of the requests that this node has proxied to an app or a replica.

    Attributes:
        answers: the number of responses per status class, in the order of `STATUS_CLASSES`.
        response_s: the sum of the response times.
        received_bytes, sent_bytes: bytes received from and sent to clients.
    """

    answers: tuple[int, ...] = (0,) * len(STATUS_CLASSES)
    response_s: float = 0.0
    received_bytes: int = 0
    sent_bytes: int = 0

    @property
    def count(self) -> int:
        return sum(self.answers)

    def plus(self, other: RequestCounts) -> RequestCounts:
        return RequestCounts(
            answers=tuple(one + more for one, more in zip(self.answers, other.answers, strict=True)),
            response_s=self.response_s + other.response_s,
            received_bytes=self.received_bytes + other.received_bytes,
            sent_bytes=self.sent_bytes + other.sent_bytes,
        )


class RequestTotals(Struct, frozen=True):
    """Request metrics accumulated since the daemon started.

    Attributes:
        apps: by namespace and unqualified name, for each app with a domain. Includes responses that the proxy generated
            itself.
        replicas: by task ID, for the replicas that the proxy currently knows.
        routes: by target name. Both `routes` and `apps` exclude the node's own probes.
    """

    apps: Mapping[tuple[str, str], RequestCounts] = {}
    replicas: Mapping[str, RequestCounts] = {}
    routes: Mapping[str, RequestCounts] = {}


class _Counters(Struct, frozen=True):
    """One worker's counters for a route target or for one of its replicas.

    `mean_response_s` is the mean over the last 1,024 requests.
    """

    answers: tuple[int, ...]
    mean_response_s: float
    received_bytes: int
    sent_bytes: int

    def minus(self, other: _Counters) -> _Counters:
        return _Counters(
            tuple(own - less for own, less in zip(self.answers, other.answers, strict=True)),
            self.mean_response_s,
            self.received_bytes - other.received_bytes,
            self.sent_bytes - other.sent_bytes,
        )

    def since(self, before: _Counters) -> RequestCounts:
        if self.received_bytes < before.received_bytes:
            before = _ZERO_COUNTERS  # the replica was removed and added again, which reset its counters
        answers = tuple(new - known for new, known in zip(self.answers, before.answers, strict=True))
        return RequestCounts(
            answers=answers,
            response_s=self.mean_response_s * sum(answers),
            received_bytes=self.received_bytes - before.received_bytes,
            sent_bytes=self.sent_bytes - before.sent_bytes,
        )


_NO_REQUESTS = RequestCounts()
_ZERO_COUNTERS = _Counters((0,) * len(STATUS_CLASSES), 0.0, 0, 0)
_WorkerCounters = Mapping[tuple[str, str], _Counters]
"""One worker's counters, keyed by target and by replica (or `_BACKEND` for the whole target)."""


class RequestMetricsCollector:
    """Reads and accumulates the proxy's request counters.

    Attributes:
        totals: the totals as of the last read.
    """

    def __init__(self, haproxy: Haproxy) -> None:
        self._haproxy = haproxy
        self._before: dict[int, _WorkerCounters] | None = None
        self._reading = trio.Lock()
        self._read_s = -math.inf
        self._probes: dict[str, list[int]] = {}
        """Probes not yet subtracted from the counts, by target, in the format of `RequestCounts.answers`."""
        self.totals = RequestTotals()

    def record_probe(self, target: str, status: int) -> None:
        """Record that the node's own probe received `status`, so that it is not counted as a client request."""
        if 1 <= status // 100 <= len(STATUS_CLASSES):
            self._probes.setdefault(target, [0] * len(STATUS_CLASSES))[status // 100 - 1] += 1

    async def read(self, *, max_age_s: float = 0.0) -> RequestTotals:
        """Refresh `totals`, unless they are newer than `max_age_s`, and return them.

        If HAProxy does not respond, the totals are unchanged. Also call this before each reload, since old workers may
        exit soon afterwards and lose their counts.
        """
        async with self._reading:
            if trio.current_time() - self._read_s < max_age_s:
                return self.totals
            earlier = set(self._probes)
            try:
                processes = await self._haproxy.processes()
                workers = () if processes is None else processes.workers
                answers = {worker: await self._read_counters(worker) for worker in workers}
            except ProxyError:
                return self.totals
            # A worker that is about to exit may not respond. Keep its previous counts.
            known = self._before or {}
            now = {worker: rows for worker, found in answers.items() if (rows := found or known.get(worker))}
            # Requests that a proxy counted before this daemon started must not appear as recent requests.
            before, self._before = self._before, now
            self.totals = _add_worker_counts_to_totals(
                self.totals, now if before is None else before, now, self._probes
            )
            self._read_s = trio.current_time()
            # A probe that ended before this read is either included in it or lost. A later probe may appear in the next
            # read.
            self._probes = {key: counts for key, counts in self._probes.items() if any(counts) and key not in earlier}
            return self.totals

    async def _read_counters(self, worker: int) -> _WorkerCounters | None:
        answer = await self._haproxy.ask(f"@!{worker} show stat -1 {_BACKENDS_AND_SERVERS} -1")
        return await trio.to_thread.run_sync(parse_stats, answer)


def _add_worker_counts_to_totals(
    totals: RequestTotals,
    before: Mapping[int, _WorkerCounters],
    now: Mapping[int, _WorkerCounters],
    probes: Mapping[str, list[int]],
) -> RequestTotals:
    """Return `totals` plus the workers' counts since `before`, minus `probes`, which are consumed."""
    apps, replicas, routes = (
        dict[tuple[str, str], RequestCounts](),
        dict[str, RequestCounts](),
        dict[str, RequestCounts](),
    )
    for worker, rows in now.items():
        known = before.get(worker, {})
        for key, row in rows.items():
            target, replica = key
            if (app := parse_app_from_target_name(target)) is None:
                continue
            old = known.get(key, _ZERO_COUNTERS)
            new = _NO_REQUESTS if row == old else row.since(old)
            if replica != _BACKEND:
                _add_request_counts(replicas, totals.replicas, replica, new)
            else:
                if new is not _NO_REQUESTS and target in probes:
                    new = _subtract_probes(new, probes[target])
                _add_request_counts(apps, totals.apps, app, new)
                _add_request_counts(routes, totals.routes, parse_target_name(target), new)
    return RequestTotals(apps, replicas, routes)


def _subtract_probes(requests: RequestCounts, probes: list[int]) -> RequestCounts:
    """Return `requests` minus `probes`, and reduce `probes` in place by the amounts subtracted."""
    taken = [min(pair) for pair in zip(requests.answers, probes, strict=True)]
    probes[:] = [count - less for count, less in zip(probes, taken, strict=True)]
    if sum(taken) == requests.count:
        return _NO_REQUESTS
    answers = tuple(count - less for count, less in zip(requests.answers, taken, strict=True))
    return replace(requests, answers=answers, response_s=requests.response_s * sum(answers) / requests.count)


def _add_request_counts[Key: (str, tuple[str, str])](
    found: dict[Key, RequestCounts], totals: Mapping[Key, RequestCounts], key: Key, new: RequestCounts
) -> None:
    """Add `new` to `found[key]`, which starts from the value in `totals`."""
    total = found.get(key) or totals.get(key, _NO_REQUESTS)
    found[key] = total if new is _NO_REQUESTS else total.plus(new)


def parse_stats(answer: str) -> _WorkerCounters | None:
    """Parse the counters in a `show stat` response. Return None for other output, as after the worker exits."""
    names, *lines = answer.removeprefix("# ").splitlines() or [""]
    rows: dict[tuple[str, str], _Counters] = {}
    # Most routes have had no request since the last reload.
    by_texts: dict[tuple[str, ...], _Counters] = {}
    try:
        places = list(map(names.split(",").index, _COLUMNS))
        pick_key, pick_texts, last = itemgetter(*places[:2]), itemgetter(*places[2:]), max(places)
        for line in lines:
            # A plain split is safe: only health check results could be quoted, and no server has health checks.
            cells = line.split(",", last + 1)
            key, texts = pick_key(cells), pick_texts(cells)
            if (row := by_texts.get(texts)) is None:
                *answers, response_ms, received, sent = [int(text or 0) for text in texts]
                row = by_texts[texts] = _Counters(tuple(answers), response_ms / 1000, received, sent)
            rows[key] = row
    except ValueError, IndexError:
        return None
    for target, _ in [key for key in rows if key[1] == request_holding.SERVER]:
        # A resent request is counted again by the worker that receives it.
        if (resent := rows.pop((target, request_holding.SERVER))) != _ZERO_COUNTERS and (target, _BACKEND) in rows:
            rows[target, _BACKEND] = rows[target, _BACKEND].minus(resent)
    return rows
