"""Runs clients and event subscribers while nodes fail, and checks what they have observed.

Each round has one fault, and a new secret and config file, which keeps the checker's search small. Operations start in
bursts and do not wait for earlier ones, so a failing node has requests of every age when it recovers.
"""

import random
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import Protocol

import httpx2
import trio

from tests.support.cluster import Cluster
from tests.support.linearizability.checker import describe_violation, find_violation
from tests.support.linearizability.clients import (
    CONFIG_FILE,
    RECOVERY_TIMEOUT_S,
    RETRY_PAUSE_S,
    SECRET,
    Clients,
    Register,
)
from tests.support.linearizability.registers import INITIAL, Read
from tests.support.linearizability.subscribers import Subscriber, check_events

_BURST = 3
_MAX_PAUSE_S = 0.5
_HEALTHY_S = 1.5
"""How long the clients run before and after each fault."""
_FAULT_S = (4.0, 7.0)
"""Long enough for an election, and for some of the requests that wait for a leader to time out."""


class Injector(Protocol):
    """Starts faults, which last until `heal_all`. Clients reach both sides of a partition."""

    def kill_daemon(self, number: int) -> object: ...

    def freeze(self, number: int) -> object: ...

    def partition(self, senders: Collection[int], receivers: Collection[int]) -> object: ...

    def heal_all(self) -> None: ...


def _isolate_leader_with_minority(faults: Injector, nodes: list[int]) -> object:
    """Learners are the first to stay with the leader, where they can still get its stale state."""
    majority = nodes[1 : (len(nodes) + 1) // 2 + 1]
    return faults.partition([each for each in nodes if each not in majority], majority)


# Each function gets the nodes in the order of `_Run._rank_nodes`.
FAULTS: Mapping[str, Callable[[Injector, list[int]], object]] = {
    "isolate a follower": lambda faults, nodes: faults.partition(nodes[-1:], nodes[:-1]),
    "leader in a minority": _isolate_leader_with_minority,
    "kill the leader": lambda faults, nodes: faults.kill_daemon(nodes[0]),
    "pause the leader": lambda faults, nodes: faults.freeze(nodes[0]),
    "cut one link": lambda faults, nodes: faults.partition(nodes[:1], nodes[-1:]),
    "kill a follower": lambda faults, nodes: faults.kill_daemon(nodes[-1]),
    "pause a follower": lambda faults, nodes: faults.freeze(nodes[-1]),
    "kill all nodes": lambda faults, nodes: [faults.kill_daemon(each) for each in nodes],
}


@dataclass(frozen=True)
class Report:
    violations: list[str]
    counts: Counter[str]

    def assert_passed(self) -> None:
        """Fail for a violation, or if the run has not exercised every kind of operation."""
        print(", ".join(f"{count} {name}" for name, count in sorted(self.counts.items())))
        assert not self.violations, "\n".join(self.violations)
        required = ("reads", "writes", "conditional writes", "failed conditions", "retried writes", "replays", "events")
        assert all(self.counts[name] for name in required), self.counts


def run(cluster: Cluster, injector: Injector, faults: Sequence[str], seed: int, *, consistent: bool = True) -> Report:
    """Run one round for each of `faults`, which are keys of FAULTS. Without `consistent`, reads may be stale."""

    async def connect_and_run() -> Report:
        async with AsyncExitStack() as stack:
            nodes = {
                node.number: await stack.enter_async_context(cluster.async_client(node.number, timeout_s=30))
                for node in cluster.nodes
            }
            rng = random.Random(seed)
            return await _Run(cluster, injector, nodes, Clients(nodes, rng, consistent=consistent), rng).execute(faults)

    return trio.run(connect_and_run)


@dataclass
class _Run:
    cluster: Cluster
    injector: Injector
    nodes: Mapping[int, httpx2.AsyncClient]
    clients: Clients
    rng: random.Random

    async def execute(self, faults: Sequence[str]) -> Report:
        nodes = list(self.nodes.values())
        (newest,) = (await nodes[0].get("/api/events?limit=1")).raise_for_status().json()["data"]["events"]
        subscribers = [Subscriber(nodes[start:] + nodes[:start], newest["id"]) for start in range(len(nodes))]
        async with trio.open_nursery() as nursery:
            for subscriber in subscribers:
                nursery.start_soon(subscriber.follow, self.clients.make_name(SECRET, "last"))
            for number, fault in enumerate(faults, 1):
                await self._run_round(number, fault)
            began_s = trio.current_time()
            await self.clients.create(SECRET, "last")
            ended_s = trio.current_time()
            nursery.cancel_scope.deadline = ended_s + RECOVERY_TIMEOUT_S
        registers = self.clients.registers
        violations = [*self.clients.violations, *check_events(subscribers, [each.name for each in registers])]
        if nursery.cancel_scope.cancelled_caught:
            violations.append("events: a subscriber did not get the last event")
        for register in registers:
            # The events before the last write amount to a read at its instant, which ties them to the history.
            version = len(subscribers[0].list_versions(register.name))
            register.history.append(Read(began_s, ended_s, version, source="event stream"))
            if (violation := find_violation(register.history, INITIAL)) is not None:
                violations.append(f"{register.name}: {describe_violation(register.history, violation)}")
        return Report(violations, self.clients.counts + Counter(events=len(subscribers[0].events), faults=len(faults)))

    async def _run_round(self, number: int, fault: str) -> None:
        label = f"{number}-{fault.replace(' ', '-')}"
        registers = [await self.clients.create(kind, label) for kind in (SECRET, CONFIG_FILE)]
        nodes = await self._rank_nodes()
        async with trio.open_nursery() as nursery:
            await self._start_operations(nursery, registers, _HEALTHY_S)
            FAULTS[fault](self.injector, nodes)
            await self._start_operations(nursery, registers, self.rng.uniform(*_FAULT_S))
            self.injector.heal_all()
            await self._start_operations(nursery, registers, _HEALTHY_S)
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            for register in registers:
                for node in nodes:
                    while not await self.clients.read(register, node):  # noqa: ASYNC110
                        await trio.sleep(RETRY_PAUSE_S)

    async def _start_operations(self, nursery: trio.Nursery, registers: list[Register], duration_s: float) -> None:
        """Start bursts of operations. Returns while the last burst is in flight, so that a fault interrupts it."""
        until_s = trio.current_time() + duration_s
        while trio.current_time() < until_s:
            await trio.sleep(self.rng.uniform(0, _MAX_PAUSE_S))
            register = self.rng.choice(registers)
            for _ in range(_BURST):
                nursery.start_soon(self.clients.operate, register)
        await trio.sleep(self.rng.uniform(0, 0.04))

    async def _rank_nodes(self) -> list[int]:
        """Return the numbers of the nodes: the leader, the other voters in random order, and then the learners."""
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            while True:
                response = await self.nodes[1].get("/api/cluster")
                if response.is_success and (leader := response.headers.get("X-Hivemind-Leader")):
                    break
                await trio.sleep(RETRY_PAUSE_S)
        voters, names = response.json()["data"]["voters"], {each: self.cluster.node(each).name for each in self.nodes}
        return sorted(names, key=lambda each: (names[each] != leader, names[each] not in voters, self.rng.random()))
