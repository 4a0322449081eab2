"""How many requests each app and each replica got, from the counters of HAProxy's workers.

Each worker counts on its own and forgets its counts when it ends, so the totals are kept here. Source: management
manual of HAProxy 2.6, §9.1.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from operator import itemgetter
from typing import TypeVar

import trio
from msgspec import Struct
from msgspec.structs import replace

from runtime.proxy import holding
from runtime.proxy.durable import name_target
from runtime.proxy.haproxy import Haproxy, ProxyError
from runtime.proxy.plan import app_of

CLASSES = ("1xx", "2xx", "3xx", "4xx", "5xx")
_BACKENDS_AND_SERVERS = 2 | 4
"""The types of objects in `show stat`."""
_BACKEND = "BACKEND"
_Key = TypeVar("_Key", str, tuple[str, str])
_COLUMNS = ("pxname", "svname", *(f"hrsp_{name}" for name in CLASSES), "rtime", "bin", "bout")


class Requests(Struct, frozen=True, kw_only=True):
    """The requests that this node has led to an app or a replica.

    Attributes:
        answers: their number by the class of the status, in the order of CLASSES.
        response_s: the time from the requests to the answers, in total.
        received_bytes, sent_bytes: from and to clients.
    """

    answers: tuple[int, ...] = (0,) * len(CLASSES)
    response_s: float = 0.0
    received_bytes: int = 0
    sent_bytes: int = 0

    @property
    def count(self) -> int:
        return sum(self.answers)

    def plus(self, other: Requests) -> Requests:
        return Requests(
            answers=tuple(one + more for one, more in zip(self.answers, other.answers, strict=True)),
            response_s=self.response_s + other.response_s,
            received_bytes=self.received_bytes + other.received_bytes,
            sent_bytes=self.sent_bytes + other.sent_bytes,
        )


class Totals(Struct, frozen=True):
    """Since the daemon's start.

    Attributes:
        apps: by namespace and bare name of each app with a domain. The proxy's own answers count, too.
        replicas: by task, of those that the proxy knows now.
        routes: by the name of each target. These and `apps` are without the node's own probes.
    """

    apps: Mapping[tuple[str, str], Requests] = {}
    replicas: Mapping[str, Requests] = {}
    routes: Mapping[str, Requests] = {}


class _Row(Struct, frozen=True):
    """The counters of a target, or of one of its replicas, in one worker. `mean_response_s` is that of the last 1,024
    requests."""

    answers: tuple[int, ...]
    mean_response_s: float
    received_bytes: int
    sent_bytes: int

    def minus(self, other: _Row) -> _Row:
        return _Row(
            tuple(own - less for own, less in zip(self.answers, other.answers, strict=True)),
            self.mean_response_s,
            self.received_bytes - other.received_bytes,
            self.sent_bytes - other.sent_bytes,
        )

    def since(self, before: _Row) -> Requests:
        if self.received_bytes < before.received_bytes:
            before = _NOTHING  # the replica was removed meanwhile, and is back
        answers = tuple(new - known for new, known in zip(self.answers, before.answers, strict=True))
        return Requests(
            answers=answers,
            response_s=self.mean_response_s * sum(answers),
            received_bytes=self.received_bytes - before.received_bytes,
            sent_bytes=self.sent_bytes - before.sent_bytes,
        )


_NONE = Requests()
_NOTHING = _Row((0,) * len(CLASSES), 0.0, 0, 0)
_Worker = Mapping[tuple[str, str], _Row]
"""By target, and by replica or `_BACKEND`."""


class RequestFigures:
    """Reads the proxy's counters of requests.

    Attributes:
        totals: as last read.
    """

    def __init__(self, haproxy: Haproxy) -> None:
        self._haproxy = haproxy
        self._before: dict[int, _Worker] | None = None
        self._reading = trio.Lock()
        self._read_s = -math.inf
        self._probes: dict[str, list[int]] = {}
        """The probes that were not taken out of the counts yet, by target and as in `Requests.answers`."""
        self.totals = Totals()

    def note_probe(self, target: str, status: int) -> None:
        """Note that a request of the node itself has got `status`, so that it does not count as a visitor's."""
        if 1 <= status // 100 <= len(CLASSES):
            self._probes.setdefault(target, [0] * len(CLASSES))[status // 100 - 1] += 1

    async def read(self, *, max_age_s: float = 0.0) -> Totals:
        """Bring `totals` up to date, unless they are younger than `max_age_s`, and return them.

        If HAProxy does not answer, they stay. To be called before each reload, too: old workers may end soon, and their
        counts with them.
        """
        async with self._reading:
            if trio.current_time() - self._read_s < max_age_s:
                return self.totals
            earlier = set(self._probes)
            try:
                processes = await self._haproxy.processes()
                workers = () if processes is None else processes.workers
                answers = {worker: await self._ask(worker) for worker in workers}
            except ProxyError:
                return self.totals
            # A worker that is about to end may not answer. What it has counted stays.
            known = self._before or {}
            now = {worker: rows for worker, found in answers.items() if (rows := found or known.get(worker))}
            # What a proxy had counted before this daemon's start is no request of the last seconds.
            before, self._before = self._before, now
            self.totals = _continued(self.totals, now if before is None else before, now, self._probes)
            self._read_s = trio.current_time()
            # A probe that had ended before this reading is in it, or never will be. A later one may be in the next.
            self._probes = {key: counts for key, counts in self._probes.items() if any(counts) and key not in earlier}
            return self.totals

    async def _ask(self, worker: int) -> _Worker | None:
        answer = await self._haproxy.ask(f"@!{worker} show stat -1 {_BACKENDS_AND_SERVERS} -1")
        return await trio.to_thread.run_sync(parsed, answer)


def _continued(
    totals: Totals, before: Mapping[int, _Worker], now: Mapping[int, _Worker], probes: Mapping[str, list[int]]
) -> Totals:
    """`totals` and what the workers have counted since `before`, without `probes`, which are used up."""
    apps, replicas, routes = dict[tuple[str, str], Requests](), dict[str, Requests](), dict[str, Requests]()
    for worker, rows in now.items():
        known = before.get(worker, {})
        for key, row in rows.items():
            target, replica = key
            if (app := app_of(target)) is None:
                continue
            old = known.get(key, _NOTHING)
            new = _NONE if row == old else row.since(old)
            if replica != _BACKEND:
                _add(replicas, totals.replicas, replica, new)
            else:
                if new is not _NONE and target in probes:
                    new = _without(new, probes[target])
                _add(apps, totals.apps, app, new)
                _add(routes, totals.routes, name_target(target), new)
    return Totals(apps, replicas, routes)


def _without(requests: Requests, probes: list[int]) -> Requests:
    """Take `probes` out of `requests`, and as many out of `probes`."""
    taken = [min(pair) for pair in zip(requests.answers, probes, strict=True)]
    probes[:] = [count - less for count, less in zip(probes, taken, strict=True)]
    if sum(taken) == requests.count:
        return _NONE
    answers = tuple(count - less for count, less in zip(requests.answers, taken, strict=True))
    return replace(requests, answers=answers, response_s=requests.response_s * sum(answers) / requests.count)


def _add(found: dict[_Key, Requests], totals: Mapping[_Key, Requests], key: _Key, new: Requests) -> None:
    """Add `new` to the figures of `key` in `found`, which begin with those in `totals`."""
    total = found.get(key) or totals.get(key, _NONE)
    found[key] = total if new is _NONE else total.plus(new)


def parsed(answer: str) -> _Worker | None:
    """The counters in an answer to `show stat`; None if it is something else, as after the worker's end."""
    names, *lines = answer.removeprefix("# ").splitlines() or [""]
    rows: dict[tuple[str, str], _Row] = {}
    # Most routes have had no request since the last reload.
    by_texts: dict[tuple[str, ...], _Row] = {}
    try:
        places = list(map(names.split(",").index, _COLUMNS))
        pick_key, pick_texts, last = itemgetter(*places[:2]), itemgetter(*places[2:]), max(places)
        for line in lines:
            # Only the results of health checks could be quoted, and no server has any.
            cells = line.split(",", last + 1)
            key, texts = pick_key(cells), pick_texts(cells)
            if (row := by_texts.get(texts)) is None:
                *answers, response_ms, received, sent = [int(text or 0) for text in texts]
                row = by_texts[texts] = _Row(tuple(answers), response_ms / 1000, received, sent)
            rows[key] = row
    except (ValueError, IndexError):
        return None
    for target, _ in [key for key in rows if key[1] == holding.SERVER]:
        # A resent request is counted again where it arrives.
        if (resent := rows.pop((target, holding.SERVER))) != _NOTHING and (target, _BACKEND) in rows:
            rows[target, _BACKEND] = rows[target, _BACKEND].minus(resent)
    return rows
