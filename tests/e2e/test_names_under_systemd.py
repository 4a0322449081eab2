"""Tests the DNS standby with the real systemd unit, on a separate Debian machine."""

import sys
from pathlib import Path

import pytest

from tests.e2e.installing import ROOT, typed
from tests.lab.debian import DebianLab, Machine, why_no_debian
from tests.support.images import write_busybox_archive
from tests.support.processes import STANDBY
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]
_PROGRAM = sorted({ROOT, Path(sys.prefix), Path(sys.base_prefix)} - {Path("/usr")})
"""This checkout with its Python. To share them is much faster than to build a package."""


def test_the_standby_outlives_the_service_and_ends_with_its_uninstallation(tmp_path: Path) -> None:
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    with DebianLab(1, shared=_PROGRAM) as lab:
        machine = lab.machine(1)
        _install(machine, tmp_path)
        machine.shell("hivemind run --name web busybox:local sleep 3600")
        container = machine.shell("docker ps -q --filter name=web")

        def standbys() -> set[str]:
            return set(machine.shell(f"pgrep -f '[ ]{STANDBY}'", check=False).split())

        def resolves() -> bool:
            return "Address: 10." in machine.shell(f"docker exec {container} nslookup -type=a web.", check=False)

        first = wait_until(standbys, 120, "a standby")
        wait_until(resolves, 120, "the name")
        typed(machine, "systemctl stop hivemind")
        assert (standbys(), resolves()) == (first, True)
        typed(machine, "systemctl start hivemind")
        wait_until(lambda: len(now := standbys()) == 1 and now != first, 120, "a new standby")
        machine.shell("systemctl kill --kill-whom=main --signal=KILL hivemind")
        assert resolves()
        machine.shell("hivemind wait --nodes 1")
        typed(machine, "hivemind admin uninstall-service")
        wait_until(lambda: not standbys(), 60, "the end of the standby")
        assert "dns" not in machine.shell("ls /run/hivemind")


def _install(machine: Machine, folder: Path) -> None:
    machine.shell("apt-get install -y --no-install-recommends docker.io nftables iptables python3")
    machine.shell(f"ln -s {sys.prefix}/bin/hivemind /usr/local/bin/ && hivemind admin install-service")
    password = typed(machine, "journalctl -u hivemind | grep password").split()[-1]
    machine.shell(f"hivemind login --password {password}")
    archive = write_busybox_archive(folder)
    machine.copy(archive, "/root")
    machine.shell(f"docker load -i {archive.name}")
