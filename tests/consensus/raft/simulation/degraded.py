"""Lasting partial faults under virtual time: broken directed links, slow disks and slow networks.

A case starts with a working cluster. Then its links break and its disks slow down for good, and in some cases the
leader is killed. If a voter has two-way links to a majority, writes must succeed again, and none may be lost.

    python -m tests.consensus.raft.simulation.degraded --voters 3 --fsync 0 0.5 2    # every combination of links
    python -m tests.consensus.raft.simulation.degraded --voters 5 --samples 100
"""

import argparse
import itertools
import os
import random
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import msgpack
import structlog
from msgspec import Struct

from consensus.raft import RaftConfig
from hivemind.peer.config import PeerConfig
from tests.consensus.raft.simulation.node import SimulatedNode
from tests.consensus.raft.simulation.properties import require
from tests.consensus.raft.simulation.world import NAMES, World

Link = tuple[str, str]
RECOVERY_S = 120.0
_WRITE_EVERY_S = 1.0
_WRITES = 5


class Case(Struct, frozen=True, kw_only=True):
    """`fsync_s` has a value for each voter, and `delay_s` is a message's delay. `learners` do not vote."""

    seed: int
    fsync_s: tuple[float, ...]
    broken: frozenset[Link] = frozenset()
    delay_s: float = 0.001
    kills_leader: bool = False
    learners: int = 0


class _Node(SimulatedNode):
    """Ticks only when the core asks for it. Its links keep the order of messages, and notice that they are broken."""

    world: DegradedWorld
    fsync_s = 0.0
    tick_at_s = 0.0

    def begin_flush(self) -> None:
        if self.flush is None and self.core.journal.has_unflushed_changes:
            flush = self.flush = self.core.journal.begin_flush()
            # The vote file is replaced with two syncs.
            syncs = 2 * (flush._votes is not None) + bool(flush._changes)
            self.world.after(0.001 + syncs * self.fsync_s, partial(self.end_flush, flush))

    def link(self, node_id: str, run: int) -> None:
        if (self.name, node_id) not in self.world.cut:
            super().link(node_id, run)
            self.world.step(self)

    def peer_crashed(self, name: str) -> None:
        super().peer_crashed(name)
        self.world.step(self)

    def send(self, node_id: str, body: Any) -> bool:
        if node_id not in self.linked:
            return False
        self.world.after(self.world.delay_s, partial(self.world.deliver, self.name, node_id, msgpack.packb(body)))
        return True


class DegradedWorld(World):
    def __init__(self, case: Case) -> None:
        self.case = case
        super().__init__(case.seed)

    def choose_settings(self) -> None:
        self.config, self.delay_s, self.calm = RaftConfig(), 0.001, True
        self.first_voters = NAMES[: len(self.case.fsync_s)]
        self.names = NAMES[: len(self.first_voters) + self.case.learners]

    def make_node(self, name: str) -> SimulatedNode:
        return _Node(self, name)

    def tick(self, node: SimulatedNode, run: int) -> None:
        self.step(node)

    def step(self, node: SimulatedNode) -> None:
        assert isinstance(node, _Node)
        super().step(node)
        due_s = max(node.core.next_tick_s(), self.now_s + 0.001)
        if node.up and not self.now_s < node.tick_at_s <= due_s:
            node.tick_at_s = due_s
            self.after(due_s - self.now_s + 1e-9, partial(self._tick_if_due, node, due_s))

    def _tick_if_due(self, node: _Node, due_s: float) -> None:
        if node.tick_at_s == due_s:
            self.step(node)

    def find_leader(self) -> SimulatedNode | None:
        leaders = [node for node in self.nodes.values() if node.up and node.core.is_leader()]
        return max(leaders, key=lambda node: node.core.term, default=None)

    def write(self, count: int, within_s: float) -> bool:
        """Propose at the leader periodically. Returns whether `count` more writes were acknowledged in time."""
        wanted, end_s = len(self.acknowledged) + count, self.now_s + within_s
        while len(self.acknowledged) < wanted and self.now_s < end_s:
            if (leader := self.find_leader()) is not None:
                self._propose(leader)
                self.step(leader)
            self.pass_time(_WRITE_EVERY_S)
        return len(self.acknowledged) >= wanted

    def pass_time(self, seconds: float) -> None:
        self.run_until(end_s := self.now_s + seconds)
        self.now_s = end_s

    def degrade(self) -> None:
        case = self.case
        self.cut, self.delay_s = set(case.broken), case.delay_s
        for name, fsync_s in zip(self.first_voters, case.fsync_s, strict=True):
            node = self.nodes[name]
            assert isinstance(node, _Node)
            node.fsync_s = fsync_s
        for source, target in sorted(case.broken):
            self.after(PeerConfig().link_silence_s, partial(self.nodes[source].peer_crashed, target))

    def list_neighbours(self, name: str) -> set[str]:
        """Return the running nodes with which `name` has a two-way link, and itself."""
        return {
            other for other, node in self.nodes.items() if node.up and not {(name, other), (other, name)} & self.cut
        }

    def list_hubs(self) -> list[str]:
        """Return the running voters that have two-way links to a majority."""
        voters = {name for name in self.first_voters if self.nodes[name].up}
        return [
            name for name in sorted(voters) if 2 * len(self.list_neighbours(name) & voters) > len(self.first_voters)
        ]

    def run(self) -> None:
        require(self.write(1, RECOVERY_S), "no write succeeds before the faults")
        self.degrade()
        # The logs differ afterwards, so that not every voter can be elected.
        self.write(_WRITES, 3.0)
        if self.case.kills_leader and (leader := self.find_leader()) is not None:
            leader.crash()
        if self.list_hubs():
            require(self.write(1, RECOVERY_S), "no write succeeds")
            self._check_service()
        else:
            self.write(_WRITES, 10.0)
        if (leader := self.find_leader()) is not None:
            log = leader.core.journal
            kept = all(
                log.has_index(at) and log.entry_at(at).command[1:] == each for at, each in self.acknowledged.items()
            )
            require(kept, "an acknowledged entry is lost")

    def _check_service(self) -> None:
        """The leadership settles, and its neighbours' neighbours get the log."""
        self.write(2 * _WRITES, RECOVERY_S)
        leader = self.find_leader()
        assert leader is not None
        term, index = leader.core.term, leader.core.commit_index
        require(self.write(_WRITES, 30.0), "writes do not continue")
        require(leader.core.is_leader() and leader.core.term == term, "the leadership does not settle")
        for relay in self.list_neighbours(leader.name) & set(self.first_voters):
            for name in self.list_neighbours(relay):
                require(self.nodes[name].core.last_applied >= index, f"{name} does not get the log")
                reported = {link for link in leader.core.list_broken_links() if name in link}
                require(reported <= self.cut, f"{reported - self.cut} are reported as broken")
                require(not self.cut & {(name, leader.name), (leader.name, name)} - reported, f"{name} is not reported")


def list_links(nodes: int) -> list[Link]:
    return list(itertools.permutations(NAMES[:nodes], 2))


def enumerate_cases(voters: int, fsyncs_s: Sequence[float]) -> Iterator[Case]:
    """Every combination of broken links. As the first leader is arbitrary, they cover all of its positions."""
    links = list_links(voters)
    for fsync_s, count in itertools.product(fsyncs_s, range(len(links) + 1)):
        for broken in itertools.combinations(links, count):
            yield Case(seed=0, fsync_s=(fsync_s,) * voters, broken=frozenset(broken))


def draw_case(voters: int, seed: int) -> Case:
    rng, learners = random.Random(seed), seed % 2
    links, share = list_links(voters + learners), rng.choice([0.0, 0.15, 0.4])
    broken = {link for link in links if rng.random() < share}
    if rng.random() < 0.25:
        # A star, whose centre may have too short a log to be elected.
        centre = rng.choice(NAMES[:voters])
        broken = {link for link in links if centre not in link}
    disks = rng.choice([[0.0], [0.5], [2.0], [0.0, 2.0], [0.0, 0.3, 1.0, 2.0]])
    return Case(
        seed=seed,
        fsync_s=tuple(rng.choice(disks) for _ in range(voters)),
        broken=frozenset(broken),
        delay_s=rng.choice([0.001, 0.001, 0.05, 0.3]),
        kills_leader=rng.random() < 0.5,
        learners=learners,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--voters", type=int, default=3)
    parser.add_argument("--fsync", type=float, nargs="*", default=[], help="try every combination of links with these")
    parser.add_argument("--samples", type=int, default=0)
    options = parser.parse_args()
    if os.environ.get("PYTHONHASHSEED") != "0":
        # The library has sets of nodes: their order must not differ from run to run.
        argv = [sys.executable, "-m", __spec__.name, *sys.argv[1:]]
        os.execve(sys.executable, argv, os.environ | {"PYTHONHASHSEED": "0"})
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    cases = [*enumerate_cases(options.voters, options.fsync)] if options.fsync else []
    cases += [draw_case(options.voters, seed) for seed in range(options.samples)]
    failed = 0
    for case in cases:
        try:
            DegradedWorld(case).run()
        except Exception as error:
            failed += 1
            print(f"{case}: {type(error).__name__} {error}", flush=True)
    print(f"{len(cases)} cases, {failed} failed")
    sys.exit(failed > 0 or not cases)


if __name__ == "__main__":
    main()
