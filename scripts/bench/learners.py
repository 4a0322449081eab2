"""Measures how much CPU learners (non-voting nodes) cost the leader, when idle, per write and at a change of leader.

    .venv/bin/python -m scripts.bench.learners [--learners 0 10 100 300] [--seconds 8] [--kills 3]

Runs three voting consensus-only processes (tests/faults/log_node.py), and one process that simulates all learners. Each
learner has its own peer channel and certificate, accepts every append, and stores nothing. The CPU per write is the
leader's only. Its longest step is measured in CPU time, which other processes do not affect.

The leader is then killed. The voters' outage ends with the first write that a survivor acknowledges. The learners run
at a lower priority, because on machines of their own they would not take the voters' CPU.
"""

import argparse
import json
import math
import os
import random
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import structlog
import trio

from consensus.raft import RaftConfig
from consensus.raft.learner_discovery import is_announcement_due
from hivemind.node.memory_tuning import tune_garbage_collector
from hivemind.peer import Identity, PeerChannel
from hivemind.peer.ca import generate_private_key_pem, make_csr
from scripts.bench.consensus import KEYS, VALUE, measure
from scripts.bench.machine_load import machine_cpu_s, processes_cpu_s
from tests.faults.log_client import Refused, Unknown
from tests.faults.log_cluster import PEER_PORT, LogCluster

_CONFIG = RaftConfig()
_READY_TIMEOUT_S = 180.0
_WRITE_EVERY_S = 0.005
_LEARNER_NICENESS = 10


class Learner:
    """A simulated learner that follows any leader, and announces itself by the rules of `learner_discovery`.

    `on_current` is called with the term, once the learner has a committed entry of a new leader.
    """

    def __init__(
        self,
        identity: Identity,
        peers: dict[str, tuple[str, int]],
        voters: list[str],
        on_current: Callable[[int], None],
    ) -> None:
        name = identity.node_id
        self.channel = PeerChannel(identity, bind=peers[name], resolve=peers.get, rng=random.SystemRandom())
        self.channel.listen(self)
        self._voters = voters
        self._on_current = on_current
        self._started = trio.Event()
        self._last_index, self._term, self._current_term = 1, 0, 0
        self._contact_s = self._announced_s = -math.inf
        for voter in voters:
            self.channel.connect(voter)

    async def run(self, starting: trio.CapacityLimiter) -> None:
        async with trio.open_nursery() as nursery, starting:
            await nursery.start(self.channel.run)
            nursery.start_soon(self._announce_when_due)
            await self._started.wait()

    async def _announce_when_due(self) -> None:
        while True:
            # A real learner checks this often if no message wakes it.
            await trio.sleep(2 * _CONFIG.look_around_s)
            now_s = trio.current_time()
            if is_announcement_due(
                _CONFIG,
                announced_age_s=now_s - self._announced_s,
                contact_age_s=now_s - self._contact_s,
                is_voter=False,
                knows_leader=now_s - self._contact_s <= _CONFIG.leader_fallback_s,
            ):
                self._announced_s = now_s
                for voter in self._voters:
                    self._announce_to(voter)

    def _announce_to(self, node_id: str) -> None:
        self._send(node_id, {"type": "learner", "last_log_index": self._last_index})

    def up(self, node_id: str) -> None:
        self._announce_to(node_id)

    def down(self, node_id: str) -> None: ...
    def refused(self, node_id: str) -> None: ...

    def on_message(self, node_id: str, body: Any) -> None:
        if body["type"] not in ("append_entries", "snapshot_chunk") or body["term"] < self._term:
            return
        self._term, self._contact_s = body["term"], trio.current_time()
        if body["type"] == "snapshot_chunk":
            self._last_index = body["snapshot"]
            response = {"type": "snapshot_answer", "snapshot": body["snapshot"], "offset": body["size"], "done": True}
        else:
            response = self._append(body)
        if not body.get("quiet"):
            self._send(node_id, response | {"exchange": body["exchange"]})

    def _append(self, body: dict[str, Any]) -> dict[str, Any]:
        """Return the response to an append. Learners get only committed entries, so their logs never conflict."""
        previous = body.get("prevLogIdx")
        if previous is None or previous > self._last_index:
            wanted, is_gap = self._last_index + 1, previous is not None
            return {"type": "next_node_idx", "next_node_idx": wanted, "reset": is_gap, "success": False}
        verified = previous + len(body["entries"])
        self._last_index = max(self._last_index, verified)
        last_term = body["entries"][-1][2] if body["entries"] else body["prevLogTerm"]
        if self._current_term < last_term == self._term and verified == body["commit_index"]:
            self._current_term = last_term
            self._started.set()
            self._on_current(last_term)
        return {"type": "next_node_idx", "next_node_idx": verified + 1, "reset": False, "success": True}

    def _send(self, node_id: str, body: dict[str, Any]) -> None:
        self.channel.send(node_id, body | {"from_term": self._term})


async def play(about: dict[str, Any]) -> None:
    """Run the learners that `about` describes until killed.

    Prints the term and the monotonic time whenever all learners are current in a new term.
    """
    peers = {name: (host, port) for name, (host, port) in about["peers"].items()}
    current = Counter[int]()

    def count(term: int) -> None:
        current[term] += 1
        if current[term] == len(about["folders"]):
            print(term, time.monotonic(), flush=True)

    # With all TLS handshakes at the same time, each would exceed its deadline.
    starting = trio.CapacityLimiter(8)
    learners = [Learner(Identity.load(Path(folder)), peers, about["voters"], count) for folder in about["folders"]]
    tune_garbage_collector()
    async with trio.open_nursery() as nursery:
        for learner in learners:
            nursery.start_soon(learner.run, starting)


class LearnerProcess:
    """The process that runs `play`."""

    def __init__(self, process: trio.Process, count: int) -> None:
        self.count = count
        self._process = process
        self._output = b""

    async def wait_current(self, term: int) -> float:
        """Wait until all learners are current in `term` or a later one, and return the monotonic time of that."""
        assert self._process.stdout is not None
        with trio.fail_after(_READY_TIMEOUT_S):
            while self.count:
                for line in self._output.split(b"\n")[:-1]:
                    if int(line.split()[0]) >= term:
                        return float(line.split()[1])
                if not (output := await self._process.stdout.receive_some()):
                    raise RuntimeError("the learners have ended")
                self._output += output
        return time.monotonic()


async def wait_steady(cluster: LogCluster, learners: LearnerProcess) -> None:
    """Start any stopped voter, and wait until all nodes are current and all links are open."""
    await cluster.settle(_READY_TIMEOUT_S)
    with trio.fail_after(_READY_TIMEOUT_S):
        for name in cluster.names:
            while await cluster.ask(name, "links", timeout_s=30) < learners.count + 2:  # noqa: ASYNC110
                await trio.sleep(0.5)
        while await cluster.ask(await cluster.leader(), "largest_lag", timeout_s=30):  # noqa: ASYNC110
            await trio.sleep(0.5)
    await learners.wait_current((await cluster.ask(await cluster.leader(), "status"))["term"])
    # New links send more pings than idle ones.
    await trio.sleep(3)


@asynccontextmanager
async def cluster_with(folder: Path, count: int) -> AsyncIterator[tuple[LogCluster, LearnerProcess]]:
    net = f"127.{random.randrange(80, 250)}.{random.randrange(200)}"
    addresses = [f"{net}.{number}" for number in (1, 2, 3)]
    voters = {f"n{number}": [address, PEER_PORT] for number, address in enumerate(addresses, 1)}
    names = [f"learner{number}" for number in range(count)]
    places = {name: [f"{net}.{10 + number % 200}", 8000 + number] for number, name in enumerate(names)}
    cluster = LogCluster(folder, 3, addresses=addresses, peers=voters | places, machine="values")
    for name in names:
        key = generate_private_key_pem()
        certificate = cluster.ca.sign_node_csr(
            make_csr(key, name), name, now_s=time.time() - 86400, lifetime_s=400 * 86400
        )
        (folder / name).mkdir()
        identity = Identity(name, "faults", key, certificate, (cluster.ca.certificate_pem,), bytes(32), b"keys")
        identity.save(folder / name)
    about = {"peers": voters | places, "voters": list(voters), "folders": [str(folder / name) for name in names]}
    (folder / "learners.json").write_text(json.dumps(about))
    argv = [sys.executable, "-m", "scripts.bench.learners", "--play", str(folder / "learners.json")]
    async with cluster:
        await cluster.settle()
        process = await trio.lowlevel.open_process(argv, stdout=subprocess.PIPE)
        try:
            learners = LearnerProcess(process, count)
            await wait_steady(cluster, learners)
            yield cluster, learners
        finally:
            process.kill()


class LeaderChange(NamedTuple):
    """The cost of one killed leader. The times count from the kill; `step_cpu_s` is the new leader's longest step."""

    elections: int
    outage_s: float
    current_s: float
    step_cpu_s: float


async def kill_leader(cluster: LogCluster, learners: LearnerProcess) -> LeaderChange:
    old = await cluster.leader()
    survivors = [name for name in cluster.names if name != old]
    term = (await cluster.ask(old, "status"))["term"]
    elections = sum([await cluster.ask(name, "elections") for name in survivors])
    for name in survivors:
        await cluster.ask(name, "reset_lag")
    acknowledged_s: list[float] = []

    async def write_until_acknowledged(name: str) -> None:
        async with cluster.client(name) as client:
            while not acknowledged_s:
                with suppress(Refused, Unknown):
                    await client("raw", b"%08d" % 0 + VALUE)
                    acknowledged_s.append(time.monotonic())
                await trio.sleep(_WRITE_EVERY_S)

    killed_s = time.monotonic()
    cluster[old].signal(signal.SIGKILL)
    with trio.fail_after(_READY_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for name in survivors:
                nursery.start_soon(write_until_acknowledged, name)
    current_s = await learners.wait_current(term + 1) - killed_s
    cluster[old].kill()
    # A second election would come within its timeout.
    await trio.sleep(_CONFIG.election_timeout_max_s)
    elections = sum([await cluster.ask(name, "elections") for name in survivors]) - elections
    status = await cluster.ask(await cluster.leader(), "status")
    return LeaderChange(elections, acknowledged_s[0] - killed_s, current_s, status["lag_cpu_s"])


async def measure_leader_changes(cluster: LogCluster, learners: LearnerProcess, kills: int) -> None:
    changes = []
    for _ in range(kills):
        await wait_steady(cluster, learners)
        changes.append(await kill_leader(cluster, learners))
    elections, outages_s, currents_s, steps_s = zip(*changes, strict=True)
    print(
        f"     {kills} killed leaders: at most {max(elections)} elections each,"
        f" voters' outage {median(outages_s):.3f} s (at most {max(outages_s):.3f}),"
        f" all learners current after {median(currents_s):.2f} s (at most {max(currents_s):.2f}),"
        f" longest step {1000 * max(steps_s):.1f} ms of CPU",
        flush=True,
    )


async def bench(count: int, seconds: float, kills: int) -> None:
    with tempfile.TemporaryDirectory(prefix="bench-learners-") as folder:
        async with cluster_with(Path(folder), count) as (cluster, learners):
            leader = await cluster.leader()
            process = cluster[leader].process
            assert process is not None
            followers = [member.process for name, member in cluster.members.items() if name != leader]
            pids = [process.pid, *(follower.pid for follower in followers if follower is not None)]
            before_s, others_s = {pid: processes_cpu_s([pid]) for pid in pids}, machine_cpu_s()
            await trio.sleep(seconds)
            busy = (machine_cpu_s() - others_s) / seconds
            rest, *others = (100 * (processes_cpu_s([pid]) - before_s[pid]) / seconds for pid in pids)
            print(
                f"{count:4} learners, load {os.getloadavg()[0]:.0f}: at rest {rest:5.2f} % of a core,"
                f" the other voters at most {max(others):.2f} % (machine {100 * busy:.0f} %)"
            )
            async with cluster.client(leader) as client:

                async def write(number: int) -> None:
                    await client("raw", b"%08d" % (number % KEYS) + VALUE)

                for outstanding in (1, 64):
                    await client("reset_lag")
                    result = await measure(write, outstanding, seconds, [process.pid])
                    status = await client("status")
                    step = f"{1000 * status['lag_cpu_s']:.1f} ms of CPU ({status['lag_task']})"
                    print(f"     {outstanding:2} outstanding: {result}, longest step {step}", flush=True)
            if kills:
                await measure_leader_changes(cluster, learners, kills)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--learners", type=int, nargs="+", default=[0, 10, 100, 300])
    parser.add_argument("--seconds", type=float, default=8.0)
    parser.add_argument("--kills", type=int, default=3)
    parser.add_argument("--play", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    if options.play:
        os.nice(_LEARNER_NICENESS)
        structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
        await play(json.loads(await trio.Path(options.play).read_text()))
        return
    for count in options.learners:
        await bench(count, options.seconds, options.kills)


if __name__ == "__main__":
    trio.run(main)
