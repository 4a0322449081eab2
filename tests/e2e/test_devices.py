"""Tests GPU assignment from a generated CDI file, on a Docker with CDI support."""

import json

import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.engines import RELEASES, why_no_releases
from tests.lab.lab import Lab
from tests.lab.place import fresh_place
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]
_TIMEOUT_S = 120.0
_FILES = {"/dev/card0": "/dev/zero", "/dev/card1": "/dev/full"}
_COMPOSE = """
services:
  shared:
    image: busybox:local
    command: [sleep, "3600"]
    stop_grace_period: 200ms
    gpus: all
"""


def _make_cdi_device(name, *paths):
    return {
        "name": name,
        "containerEdits": {"deviceNodes": [{"path": each, "hostPath": _FILES[each]} for each in paths]},
    }


def test_replicas_get_gpus_of_their_own(tmp_path):
    if reason := why_no_releases():
        pytest.skip(reason)
    devices = [
        _make_cdi_device("0", "/dev/card0"),
        _make_cdi_device("1", "/dev/card1"),
        _make_cdi_device("all", *_FILES),
    ]
    lab = Lab(1, release=RELEASES["docker-28"], place=fresh_place(), dockerd_args=("--cdi-spec-dir=/run/cdi",))
    with lab, LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        spec = json.dumps({"cdiVersion": "0.6.0", "kind": "example.com/gpu", "devices": devices})
        lab.host(1).exec("sh", "-c", "mkdir -p /run/cdi && cat >/run/cdi/gpu.json", stdin=spec)
        node = f"/nodes/{cluster.get(1, '/nodes')['nodes'][0]['id']}"
        wait_until(lambda: cluster.get(1, node)["devices"], _TIMEOUT_S, "the devices", errors=NOT_YET)

        def list_cards(app, replicas, *options):
            cards = []
            for each in cluster.wait_running(1, app, replicas, timeout_s=_TIMEOUT_S):
                listed = cluster.cli(1, "exec", *options, each["id"], "ls", "/dev")
                cards.append([name for name in listed.stdout.split() if name.startswith("card")])
            return sorted(cards)

        first = cluster.deploy(1, "model", 2, gpus=1)
        assert list_cards("model", 2) == [["card0"], ["card1"]]
        assert {each["container_id"] for each in cluster.get(1, node)["devices"]} == {each["id"] for each in first}

        done = cluster.cli(1, "app", "update", "model", "--env", "VERSION=2", timeout_s=_TIMEOUT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        assert list_cards("model", 2) == [["card0"], ["card1"]]

        (tmp_path / "compose.yaml").write_text(_COMPOSE)
        done = cluster.cli(1, "stack", "deploy", "-f", str(tmp_path / "compose.yaml"), "ai", timeout_s=_TIMEOUT_S)
        assert done.returncode == 0, done.stdout + done.stderr
        assert list_cards("ai/shared", 1, "-n", "ai") == [["card0", "card1"]]

        named = {"name": "named", "image": "busybox:local", "command": ["sleep", "3600"]}
        cluster.post(1, "/deploy", {**named, "devices": ["example.com/gpu=1"]})
        wait_until(lambda: "other replicas have the devices" in str(cluster.containers(1, "named")), _TIMEOUT_S)
        cluster.delete(1, "/apps/model")
        assert list_cards("named", 1) == [["card1"]]
