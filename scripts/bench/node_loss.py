"""Measures how long it takes until the replicas of a lost host run on other hosts."""

import time
from collections.abc import Sequence

from scripts.bench.contenders import Contender, Hivemind, Swarm
from scripts.bench.figures import Sample
from scripts.bench.hivemind_nodes import HivemindNodes
from scripts.bench.rounds import STEP_TIMEOUT_S, Stopwatch
from scripts.bench.running import NotInTime
from tests.lab.host import Host
from tests.lab.lab import Lab

PER_HOST = 3
_RETURN_TIMEOUT_S = 60.0


class NodeLoss:
    """Kills a host with its engine and its daemon, then starts it again.

    The host is neither the leader nor the one that clients talk to, since losing these would take longer. `nodes` is
    None if Hivemind is not measured. `swarms` are the variants of one swarm.
    """

    def __init__(
        self, lab: Lab, watch: Stopwatch, entry: int, *, nodes: HivemindNodes | None, swarms: Sequence[Swarm]
    ) -> None:
        self._lab = lab
        self._watch = watch
        self._entry = lab.host(entry)
        self._nodes = nodes
        self._swarms = swarms

    def samples(self, row: str, number: int) -> list[Sample]:
        """Loses a host once with each contender."""
        samples = []
        if self._nodes is not None:
            leader = self._nodes.leader(self._entry)
            # From the last host on, because `start_daemon` cannot restart host 1, which founded the cluster.
            victim = next(h for h in reversed(self._lab.hosts) if h is not self._entry and h.name != leader)
            samples.append(self._lose(row, Hivemind(self._nodes, self._entry), victim, number))
        samples += [self._lose(row, swarm, self._lab.hosts[-1], number) for swarm in self._swarms]
        return samples

    def _lose(self, row: str, contender: Contender, victim: Host, number: int) -> Sample:
        running, replicas = self._watch.running, PER_HOST * len(self._lab.hosts)
        contender.deploy(replicas)
        running.wait_for(replicas, STEP_TIMEOUT_S)
        if running.count([victim.name]) == 0:
            raise NotInTime(f"{contender.name} has no container on {victim.name}")
        others = [host.name for host in self._lab.hosts if host is not victim]
        sample = self._watch.measure(row, contender.name, number, victim.kill_host, replicas, others)
        victim.start_host()
        victim.start_engine()
        if self._nodes is not None:
            self._nodes.start_daemon(victim)
            self._nodes.wait_ready(self._lab.hosts)
        for swarm in self._swarms[:1]:
            self._wait_for_swarm(swarm)
        self._watch.clean_up(contender)
        return sample

    def _wait_for_swarm(self, swarm: Swarm) -> None:
        deadline_s = time.monotonic() + _RETURN_TIMEOUT_S
        while len(swarm.ready()) < len(self._lab.hosts):
            if time.monotonic() > deadline_s:
                raise NotInTime(f"only {swarm.ready()} are ready in Swarm after {_RETURN_TIMEOUT_S:g} s")
            time.sleep(0.2)
