"""The measurements of the benchmark of growth. Each takes one round on one cluster, and leaves its size as it was."""

import asyncio
import itertools
import re
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from statistics import median

import httpx2
import msgspec
import psutil
from msgspec import Struct

from runtime.proxy.driver import RELOAD_PAUSE_S
from scripts.bench import http_load
from scripts.bench.crowd import Crowd
from scripts.bench.growth_kinds import Kind, Request, deploy_app, name_domain
from scripts.bench.in_turn import threads_cpu_s
from scripts.bench.timed_daemon import end_period
from tests.support.cluster import API_PORT
from tests.support.waiting import wait_until

CLIENTS = 32
_BLOCK = 20
_BURST = 320
_BATCH = 100
_AFTERMATH_S = 0.2
"""The CPU time of this long after a write counts, too: reconcilers work after the answer."""
_IDLE_S = 2.0
_TIMEOUT_S = 180.0

Figures = dict[str, float]
"""Values by their row in the report, whose name ends with the unit."""


class Sent(Struct, frozen=True):
    """The median latency and the rate of some requests, and the CPU per request of the leader and the median other
    node. The CPU includes the idle usage of that time."""

    latency_ms: float
    per_s: float
    cpu_ms: float
    others_cpu_ms: float | None


class Subject:
    """A cluster with objects of one kind. All requests go to its leader."""

    def __init__(self, crowd: Crowd, kind: Kind, size: int) -> None:
        self.crowd = crowd
        self.kind = kind
        self.size = size
        self.leader = crowd.find_leader()
        self._numbers = itertools.count()

    def fill(self) -> None:
        """Store objects through the API, and wait until their containers run."""
        requests = [request for number in range(self.size) for request in self.kind.store(f"stored-{number}")]
        for batch in _split(requests):
            self.call(Request("POST", "/batch", {"operations": batch, "atomic": True}))
        if self.kind.in_memory:
            wait_until(lambda: self._count_running("") == self.size, _TIMEOUT_S, "all containers run", poll_s=0.5)
        if self.kind.routed:
            self.wait_routed(f"stored-{self.size - 1}")

    def call(self, request: Request) -> dict[str, object]:
        data: dict[str, object]
        data = self.crowd.call(self.leader, request.method, f"/api{request.path}", msgspec.to_builtins(request.body))
        return data

    def make_names(self, count: int) -> list[str]:
        return [f"new-{next(self._numbers)}" for _ in range(count)]

    def read_cpu_s(self) -> list[float]:
        """The CPU time of each daemon, the leader first."""
        others = (node for node in self.crowd.running if node is not self.leader)
        return [threads_cpu_s(node.pid) for node in (self.leader, *others)]

    def read_used_ms(self, before_s: Sequence[float], count: float) -> tuple[float, float | None]:
        """The CPU since `read_cpu_s` divided by `count`: the leader's, and the median of the other nodes."""
        own, *others = (1000 * (now - then) / count for now, then in zip(self.read_cpu_s(), before_s, strict=True))
        return own, median(others) if others else None

    def send(self, requests: Sequence[Request], clients: int = 1, aftermath_s: float = _AFTERMATH_S) -> Sent:
        """Each client sends its next request after the answer to the last. Raises RuntimeError if one is refused."""
        return asyncio.run(self._send(requests, clients, aftermath_s))

    def wait_running(self, app: str, replicas: int) -> None:
        wait_until(lambda: self._count_running(app) == replicas, _TIMEOUT_S, f"{replicas} of {app}", poll_s=0.25)

    def wait_routed(self, app: str, *, is_routed: bool = True) -> None:
        """Wait until the proxy knows the domain of an app without replicas, or no longer knows it."""
        url, headers = f"http://{self.leader.address}/", {"Host": name_domain(app)}
        status = 503 if is_routed else 404

        def is_done() -> bool:
            return httpx2.get(url, headers=headers, trust_env=False, verify=False).status_code == status

        wait_until(is_done, _TIMEOUT_S, f"the domain of {app}", poll_s=0.02, errors=(httpx2.TransportError,))

    def _count_running(self, app: str) -> int:
        query = f"&app={app}" if app else ""
        return int(str(self.call(Request("GET", f"/containers?status=running&limit=1{query}"))["total"]))

    async def _send(self, requests: Sequence[Request], clients: int, aftermath_s: float) -> Sent:
        headers = {"Authorization": f"Bearer {self.crowd.token}"}
        load = http_load.Load(self.leader.address, API_PORT, "", "", clients, 0.0, headers, [])
        bodies = (b"" if request.body is None else msgspec.json.encode(request.body) for request in requests)
        pairs = zip(requests, bodies, strict=True)
        messages = iter([http_load.message(load, each.method, f"/api{each.path}", body) for each, body in pairs])
        latencies_s: list[float] = []

        async def ask(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            for message in messages:
                sent_s = time.perf_counter()
                writer.write(message)
                status, body = await http_load.answer(reader)
                latencies_s.append(time.perf_counter() - sent_s)
                if status != b"2":
                    raise RuntimeError(f"{message.splitlines()[0]!r} was refused: {body[:500]!r}")

        connections = [await asyncio.open_connection(load.host, load.port, limit=1 << 24) for _ in range(clients)]
        try:
            before_s, began_s = self.read_cpu_s(), time.perf_counter()
            await asyncio.gather(*(ask(*connection) for connection in connections))
            took_s = time.perf_counter() - began_s
            if requests[0].method != "GET":
                await asyncio.sleep(aftermath_s)
            used_ms = self.read_used_ms(before_s, len(requests))
        finally:
            for _, writer in connections:
                writer.close()
        return Sent(1000 * median(latencies_s), len(requests) / took_s, *used_ms)


def _split(requests: Sequence[Request]) -> Iterator[Sequence[Request]]:
    return (requests[start : start + _BATCH] for start in range(0, len(requests), _BATCH))


def _list_deletions(path: str, names: Iterable[str]) -> list[Request]:
    return [Request("DELETE", f"{path}/{name}") for name in names]


def _describe_cpu(row: str, cpu_ms: float, others_cpu_ms: float | None, unit: str = "ms of CPU") -> Figures:
    if others_cpu_ms is None:
        return {f"{row}, {unit}": cpu_ms}
    return {f"{row}, {unit}": cpu_ms, f"{row}, {unit} at another node": others_cpu_ms}


def _describe(row: str, sent: Sent) -> Figures:
    return {f"{row}, ms": sent.latency_ms, **_describe_cpu(row, sent.cpu_ms, sent.others_cpu_ms)}


def measure_write(subject: Subject) -> Figures:
    """One client creates objects, reads them, and deletes them."""
    kind, names = subject.kind, subject.make_names(_BLOCK)
    created = subject.send([kind.create(name) for name in names])
    read = subject.send([Request("GET", f"{kind.path}/{name}") for name in names])
    deleted = subject.send(_list_deletions(kind.path, names))
    return {**_describe(kind.write, created), **_describe("deletion", deleted), "read by name, ms": read.latency_ms}


def measure_rate(subject: Subject) -> Figures:
    """Many clients create objects."""
    kind, names = subject.kind, subject.make_names(_BURST)
    sent = subject.send([kind.create(name) for name in names], CLIENTS)
    subject.send(_list_deletions(kind.path, names), CLIENTS)
    row = f"{kind.write} by {CLIENTS} clients"
    return {f"{row}, a second": sent.per_s, **_describe_cpu(row, sent.cpu_ms, sent.others_cpu_ms)}


def measure_reads(subject: Subject) -> Figures:
    """Reads `/health` and a page of the list. Each read follows a write, so that no cache of a whole answer helps."""
    figures = {}
    for row, path in (("/health", "/health"), ("a page of the list", subject.kind.page)):
        latencies_ms = []
        for name in subject.make_names(3):
            for write in (subject.kind.create(name), *_list_deletions(subject.kind.path, [name])):
                subject.call(write)
                time.sleep(0.03)
                latencies_ms.append(subject.send([Request("GET", path)]).latency_ms)
        figures[f"{row} after a write, ms"] = median(latencies_ms)
        again = subject.send([Request("GET", path)] * _BLOCK)
        figures |= {f"{row} again, ms": again.latency_ms, f"{row} again, ms of CPU": again.cpu_ms}
    return figures


def measure_start(subject: Subject) -> Figures:
    """Deploys an app with one replica, and watches the leader's event loop until after it runs."""
    (name,) = subject.make_names(1)
    end_period(subject.leader)
    before_s = subject.read_cpu_s()
    subject.send([deploy_app(name, 1)])
    time.sleep(_AFTERMATH_S)
    subject.wait_running(name, 1)
    time.sleep(_AFTERMATH_S)
    used_ms = subject.read_used_ms(before_s, 1)
    steps = end_period(subject.leader)
    subject.send(_list_deletions("/apps", [name]))
    longest = {"a container's start, longest step, ms of CPU": 1000 * steps.longest_cpu_s}
    return {**_describe_cpu("a container's start", *used_ms), **longest}


def measure_single(subject: Subject) -> Figures:
    """Creates one object, which shares no work with others, and waits until the proxy serves its domain."""
    kind, (name,) = subject.kind, subject.make_names(1)
    time.sleep(RELOAD_PAUSE_S if kind.routed else _AFTERMATH_S)
    end_period(subject.leader)
    before_s, began_s, figures = subject.read_cpu_s(), time.perf_counter(), {}
    subject.send([kind.create(name)], aftermath_s=0.0)
    if kind.routed:
        subject.wait_routed(name)
        figures["a single one, ms until it is served"] = 1000 * (time.perf_counter() - began_s)
    time.sleep(_AFTERMATH_S)
    figures |= _describe_cpu("a single one", *subject.read_used_ms(before_s, 1))
    figures["a single one, longest step, ms of CPU"] = 1000 * end_period(subject.leader).longest_cpu_s
    subject.send(_list_deletions(kind.path, [name]))
    if kind.routed:
        subject.wait_routed(name, is_routed=False)
    return figures


def measure_idle(subject: Subject) -> Figures:
    before_s, began_s = subject.read_cpu_s(), time.perf_counter()
    time.sleep(_IDLE_S)
    return _describe_cpu("idle", *subject.read_used_ms(before_s, 10 * (time.perf_counter() - began_s)), "% of a core")


def describe_nodes(subject: Subject) -> Figures:
    """The daemons' memory, and what went wrong among them so far."""
    crowd = subject.crowd
    resident_mib = {node: psutil.Process(node.pid).memory_info().rss / 2**20 for node in crowd.running}
    logs = [node.log.read_text(errors="replace") for node in crowd.running]
    dead = {name for log in logs for name in re.findall(r"member_dead .*member=(\S+)", log)}
    return {
        "resident memory, MiB": resident_mib[subject.leader],
        "resident memory, MiB at another node": median(resident_mib.values()),
        "nodes that gossip took for dead": len(dead),
        "nodes that are not ready": len(crowd.find_unready()),
        "terms of leaders": sum(log.count(" orchestrator_leads ") for log in logs),
    }


MEASUREMENTS: dict[str, Callable[[Subject], Figures]] = {
    "write": measure_write,
    "single": measure_single,
    "rate": measure_rate,
    "reads": measure_reads,
    "start": measure_start,
    "idle": measure_idle,
}
