"""Tests what nodes report about their storage pools."""

import json
import time

import pytest

from runtime.volumes.pool import support
from runtime.volumes.pool.report import RECHECK_S
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_a_node_reports_why_it_has_no_pool_and_does_not_create_one_automatically(simulate, monkeypatch):
    answers = [support.PoolSupport(problem="the kernel has no btrfs")]
    looks = []
    monkeypatch.setattr(support, "detect_support", lambda *place: looks.append(place) or answers[-1])
    cluster = simulate(nodes=1)
    node = cluster.node(1)

    def show():
        return json.loads(cluster.cli(1, "node", "info", node.name, "-o", "json").stdout)["storage_pool"]

    assert wait_until(show, 60, "the report") == {"available": False, "kind": "", "message": "the kernel has no btrfs"}
    answers.append(support.PoolSupport("file"))
    wait_until(lambda: show() == {"available": True, "kind": "file", "message": ""}, 2 * RECHECK_S, "the next report")

    looks.clear()
    time.sleep(4 * RECHECK_S)
    assert not looks
    assert not (node.data_dir / "pool").exists()
