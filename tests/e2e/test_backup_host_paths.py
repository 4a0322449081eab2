"""Tests backup, restore and undo of a host path that a container keeps writing to, on Docker."""

import pytest
import yaml

from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.sim.cluster.test_backup_policy import Owner
from tests.support.images import BUSYBOX_IMAGE

pytestmark = [pytest.mark.lab, pytest.mark.soak]


def test_a_busy_host_path_is_frozen_and_restored(tmp_path):
    for folder in ("media", "project"):
        (tmp_path / folder).mkdir()
    path, file = tmp_path / "media", tmp_path / "project/compose.yaml"
    web = {"image": BUSYBOX_IMAGE, "command": ["sh", "-c", "while date >> /media/log; do sleep 0.2; done"]}
    web |= {"stop_grace_period": "1s", "volumes": [f"{path}:/media", "uploads:/data"]}
    backup = {"include": [str(path)], "exclude": ["uploads:*.tmp"], "max_freeze": "30s"}
    file.write_text(
        yaml.safe_dump({"services": {"web": web}, "volumes": {"uploads": {}}, "x-hivemind": {"backup": backup}})
    )
    with Lab(1) as lab, LabCluster(lab, data_dir=tmp_path / "cluster") as cluster:
        owner = Owner(cluster, tmp_path)

        def shell(script):
            return owner.run("exec", "-n", "shop", "web", "--", "sh", "-ec", script).split()

        owner.init("--schedule", "off")
        owner.run("stack", "deploy", "-f", file, "shop")
        shell("echo one | tee /media/photo /data/logo /data/a.tmp")
        assert owner.read("backup", "run", "shop")[0]["consistency"] == "frozen"
        shell("echo two | tee /media/photo /data/logo /data/a.tmp")
        owner.run("backup", "restore", "shop", "--host-path", path)
        assert shell("cat /media/photo /data/logo /data/a.tmp") == ["one", "one", "two"]
        owner.run("backup", "undo", "shop")
        assert shell("cat /media/photo /data/logo /data/a.tmp") == ["two"] * 3
