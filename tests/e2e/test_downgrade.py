"""Tests the manual's downgrade to the last release, on a machine whose pool has the only copy of a volume."""

import json

import pytest

from consensus.log.feature_levels import LEVEL
from tests.e2e.installed import PASSWORD, install, open_cluster, pack_checkout, pack_release
from tests.e2e.installing import typed
from tests.support.images import write_busybox_archive
from tests.support.released import LAST_RELEASE
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1200)]


def test_a_downgrade_keeps_the_newest_data_of_the_pool(tmp_path):
    old = pack_release(tmp_path, LAST_RELEASE)
    with open_cluster(1, old, docker=True, pools=True) as lab:
        machine = lab.machine(1)

        def ask(command):
            return json.loads(machine.shell(f"hivemind {command} -o json"))

        def read_rows():
            return machine.shell("hivemind exec web -- cat /data/rows", check=False).split()

        machine.copy(archive := write_busybox_archive(tmp_path), "/root")
        machine.shell(f"docker load -i {archive.name} && hivemind volume create data --pooled")
        machine.shell("hivemind run --name web -v data:/data busybox:local httpd -f")
        machine.shell("hivemind exec web -- sh -c 'echo before >> /data/rows'")
        typed(machine, "hivemind admin backup cluster.backup")
        install(machine, pack_checkout(tmp_path))
        wait_until(lambda: ask("cluster status")["feature_level"] == LEVEL, 120, "the next level")
        machine.shell("hivemind exec web -- sh -c 'echo after >> /data/rows'")
        assert machine.shell("find /var/lib/hivemind/pool/root -name rows")

        typed(machine, "mkdir -p keys && cp -r /var/lib/hivemind/identity keys/")
        typed(machine, "systemctl stop hivemind")
        assert "the daemon does not start" in install(machine, old, check=False)
        typed(machine, "systemctl stop hivemind && mkdir -m 700 /var/lib/hivemind.old")
        typed(
            machine,
            "find /var/lib/hivemind -mindepth 1 -maxdepth 1 ! -name pool -exec mv -t /var/lib/hivemind.old {} +",
        )
        typed(machine, "docker ps -aq --filter label=hivemind.cluster | xargs -r docker rm -f")
        restore = "hivemind admin restore cluster.backup --data-dir /var/lib/hivemind --key-from keys"
        typed(machine, restore, keys=f"keys --name {machine.name}")
        typed(machine, "systemctl start hivemind")
        machine.shell(f"hivemind wait --nodes 1 && hivemind login --password '{PASSWORD}'")
        assert ask("cluster status")["feature_level"] == LEVEL - 1

        (copy,) = wait_until(lambda: ask("volume kept ls"), 120, "the kept copy")
        machine.shell(f"hivemind volume kept restore {copy['id']}")
        assert wait_until(read_rows, 120, "the app") == ["before", "after"]
