"""Tests that an upgraded node starts after a distribution upgrade removes its Python, under a real systemd."""

from pathlib import Path

import pytest

from hivemind.installation.method import FOLDER
from hivemind.installation.services import BEGIN_SWAP, INSTALLATION
from tests.e2e.installed import install, open_cluster, pack_checkout, pack_release
from tests.e2e.test_swap import call_daemon_service, wait_for_end
from tests.support.released import RELEASES

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]


def test_an_upgraded_node_starts_without_its_python(tmp_path: Path) -> None:
    # Version 0.8.0 is the last that keeps no copy of its Python.
    release = pack_release(tmp_path, RELEASES[8])
    with open_cluster(2, release) as lab:
        first, last = lab.machines
        for archive in (pack_checkout(tmp_path), release, pack_checkout(tmp_path)):
            assert "runs the new version" in install(first, archive)
        # As in `cluster upgrade`, the release unpacks the new version.
        call_daemon_service(
            last, BEGIN_SWAP, {"source": first.name, "digest": call_daemon_service(first, INSTALLATION)["digest"]}
        )
        assert wait_for_end(last)["swap"]["state"] == "confirmed"
        assert "survives a distribution upgrade" in last.shell("hivemind doctor", check=False)

        last.shell("rm -r /usr/bin/python3* /usr/lib/python3* && systemctl restart hivemind")
        last.shell("hivemind run --name web --replicas 2 busybox sleep 3600 && hivemind wait --nodes 2")
        assert last.shell("pgrep -cx sleep") == "1"
        assert last.shell("cat /proc/$(systemctl show -P MainPID hivemind)/comm") == "hivemind"
        repair = f"sh {last.shell(f'readlink -f {FOLDER}/current')}/repair.sh"
        assert repair in last.shell("hivemind doctor", check=False)

        last.shell(f"rm {FOLDER}/current/spare/lib/ssl.py; ! systemctl restart hivemind")
        assert last.shell("systemctl show -P ActiveState hivemind") == "failed"
        assert f"run as root: {repair}" in last.shell("journalctl --sync; journalctl -u hivemind -n 10 -o cat")
