"""Tests the system reserve under systemd, while the engine's cgroup driver changes from cgroupfs to systemd."""

import shlex
from pathlib import Path

import pytest

from runtime.engine.cgroups import Cgroups
from runtime.engine.system_reserve import SLICE
from tests.e2e.installing import build_package
from tests.e2e.test_bare_machines import login
from tests.e2e.test_reserve import HOG, HOST_BYTES, HOST_PIDS
from tests.lab.commands import LabError
from tests.lab.debian import DebianLab, Machine
from tests.support.images import write_busybox_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]


def use_driver(machine: Machine, driver: str) -> None:
    settings = f'{{"exec-opts": ["native.cgroupdriver={driver}"]}}'
    machine.shell(f"echo '{settings}' > /etc/docker/daemon.json && systemctl restart docker")


def wait_for_parent(machine: Machine, parent: str) -> None:
    """Wait until the replica of `web` runs below this cgroup."""
    command = "docker inspect -f '{{.HostConfig.CgroupParent}}' $(docker ps -q --filter name=hivemind-web)"
    wait_until(
        lambda: machine.shell(command, check=False) == parent,
        300,
        lambda: machine.shell("hivemind ps -a; journalctl -u hivemind -n 20"),
        poll_s=1,
    )


def test_systemd_keeps_the_limits(tmp_path: Path) -> None:
    package, archive, cgroups = build_package(), write_busybox_archive(tmp_path), Cgroups()
    with DebianLab(1) as lab:
        machine = lab.machine(1)
        host = f"{lab.place.prefix}/{machine.name}"
        for file in (package, archive):
            machine.copy(file, "/root")
        machine.shell(f"apt-get install -y docker.io ./{package.name} && docker load -i {archive.name}")
        use_driver(machine, "cgroupfs")
        cgroups.write_limit("memory", host, HOST_BYTES)
        cgroups.write_limit("pids", host, HOST_PIDS)
        machine.shell("hivemind admin install-service")
        machine.shell(login(machine))
        machine.shell("hivemind run --name web --stop-grace-period 0s busybox:local sleep 3600")
        wait_for_parent(machine, "/hivemind")

        # The engine would refuse to start the old container, whose parent is no slice.
        use_driver(machine, "systemd")
        wait_for_parent(machine, SLICE)
        machine.shell("systemctl daemon-reload")
        assert cgroups.read_limit("memory", f"{host}/{SLICE}") == 0.75 * HOST_BYTES
        assert cgroups.read_limit("pids", f"{host}/{SLICE}") == 0.75 * HOST_PIDS

        machine.shell(f"hivemind run --name hog --restart no busybox:local {' '.join(HOG)}", check=False)
        wait_until(lambda: "the node ran out of memory" in machine.shell("hivemind ps -a"), 300, poll_s=1)
        assert machine.shell("systemctl show -P NRestarts hivemind") == "0"


def test_a_reboot_stops_containers_after_the_daemon_and_with_their_own_signals(tmp_path: Path) -> None:
    package, archive = build_package(), write_busybox_archive(tmp_path)
    traps = "; ".join(f'trap "echo {name} >> /out/order; exit" {name}' for name in ("INT", "TERM"))
    # The daemon's stop takes a while, as with a handover.
    slow_stop = "[Service]\nExecStopPost=/bin/sh -c 'sleep 3; echo daemon >> /srv/order'"
    slow_stop += "\nExecStopPost=/bin/sh -c 'systemctl list-jobs --no-legend --full hivemind.service >> /srv/jobs'"
    with DebianLab(1) as lab:
        machine = lab.machine(1)
        for file in (package, archive):
            machine.copy(file, "/root")
        machine.shell(f"apt-get install -y docker.io ./{package.name} && docker load -i {archive.name}")
        use_driver(machine, "systemd")
        machine.shell("mkdir /etc/systemd/system/hivemind.service.d")
        machine.shell(f"echo {shlex.quote(slow_stop)} > /etc/systemd/system/hivemind.service.d/slow.conf")
        machine.shell("hivemind admin install-service")
        machine.shell(login(machine))
        program = shlex.quote(f"{traps}; while :; do sleep 0.1; done")
        machine.shell(f"hivemind run --name web --stop-signal SIGINT -v /srv:/out busybox:local sh -c {program}")
        wait_for_parent(machine, SLICE)

        machine.shell("systemctl reboot", check=False)
        wait_until(lambda: machine.boots == 2, 300, "the reboot", poll_s=1)
        order = wait_until(lambda: machine.shell("cat /srv/order", check=False), 60, "the file", errors=(LabError,))
        assert order.split() == ["daemon", "INT"]

        # By this column the daemon tells a restart from a stop, before which it hands its volumes over.
        machine.shell(
            "systemctl start hivemind && rm /srv/jobs && systemctl restart hivemind && systemctl stop hivemind"
        )
        assert [line.split()[2] for line in machine.shell("cat /srv/jobs").splitlines()] == ["restart", "stop"]
