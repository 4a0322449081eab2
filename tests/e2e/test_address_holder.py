"""Tests how the daemon manages keepalived for a floating address, on two hosts."""

from pathlib import Path

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.keepalived, pytest.mark.soak]
WAIT_S = 60.0


def test_an_address_survives_a_restart_and_is_released_when_its_node_leaves(tmp_path: Path) -> None:
    with Lab(2) as lab, LabCluster(lab, data_dir=tmp_path) as cluster:
        address = f"{lab.place.network}.50"

        def run(number, *words):
            done = cluster.cli(number, *words)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        def list_holders():
            show = ("ip", "-o", "address", "show", "dev", "eth0", "to", address)
            return [node.number for node in cluster.nodes if lab.host(node.number).exec(*show).strip()]

        def list_moves():
            lines = run(1, "events", "--types", "address_moved").splitlines()
            return [line for line in lines if address in line]

        def wait_for_standby():
            wait_until(lambda: "standby" in run(1, "address", "info", address), WAIT_S, "a standby node", poll_s=0.5)

        run(1, "address", "create", address)
        wait_for_standby()
        run(1, "node", "drain", cluster.node(1).name)
        wait_until(lambda: list_holders() == [2], WAIT_S, "the address at the second node")
        run(1, "node", "activate", cluster.node(1).name)
        wait_for_standby()

        assert cluster.node(2).sigterm() == 0
        assert list_holders() == [2]
        cluster.node(2).start()
        cluster.wait_ready([1, 2])
        wait_for_standby()
        assert list_holders() == [2]

        def read_metrics():
            with cluster.client(2) as client:
                return client.get("/api/metrics").text

        sample = f'hivemind_floating_address_held{{address="{address}"}} 1.0'
        wait_until(lambda: sample in read_metrics(), WAIT_S, "the metric", poll_s=0.5)
        wait_until(lambda: any(cluster.node(2).name in each for each in list_moves()), WAIT_S, "an event", poll_s=1)
        moves = len(list_moves())

        run(2, "leave", "--yes")
        assert cluster.node(2).wait(WAIT_S) == 0
        assert list_holders() == [1]
        assert "keepalived" not in lab.host(2).exec("sh", "-c", "cat /proc/[0-9]*/comm; true")
        wait_until(lambda: len(list_moves()) > moves, WAIT_S, "the event of the move", poll_s=0.5)
