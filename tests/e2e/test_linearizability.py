"""Tests that the API of real daemons is linearizable under SIGKILL, SIGSTOP and packet loss."""

import os
import random
from collections.abc import Collection
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.leaders import wait_all_voting
from tests.support.linearizability.run import FAULTS, run

pytestmark = [pytest.mark.lab, pytest.mark.soak]


class LabFaults:
    """An `Injector` for daemons on the hosts of a lab."""

    def __init__(self, cluster: LabCluster) -> None:
        self._cluster = cluster
        self._repairs = ExitStack()

    def kill_daemon(self, number: int) -> None:
        self._cluster.node(number).kill9()
        self._repairs.callback(self._cluster.node(number).start)

    def freeze(self, number: int) -> None:
        self._cluster.node(number).sigstop()
        self._repairs.callback(self._cluster.node(number).sigcont)

    def partition(self, senders: Collection[int], receivers: Collection[int]) -> None:
        self._cluster.lab.partition(senders, receivers)
        self._repairs.callback(self._cluster.lab.unpartition)

    def heal_all(self) -> None:
        self._repairs.close()


@pytest.mark.parametrize("nodes", [3, 5])
def test_the_api_is_linearizable(tmp_path: Path, nodes: int) -> None:
    seed = int(os.environ.get("HIVEMIND_LINEARIZABILITY_SEED") or random.randrange(1 << 32))
    print(f"HIVEMIND_LINEARIZABILITY_SEED={seed}")
    faults = list(FAULTS) * int(os.environ.get("HIVEMIND_LINEARIZABILITY_REPEATS", "6"))
    random.Random(seed).shuffle(faults)
    with (
        Lab(nodes, engines=False) as lab,
        LabCluster(lab, data_dir=tmp_path, options=["--runtime", "process"]) as cluster,
    ):
        wait_all_voting(cluster, 180)
        run(cluster, LabFaults(cluster), faults, seed).assert_passed()
