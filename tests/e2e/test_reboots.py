"""Tests `hivemind node reboot` on installed machines with systemd and Docker.

The machines are pid namespaces, in which `systemctl reboot` ends only the namespace's own first process.
"""

import subprocess
import time
from pathlib import Path

import pytest

from tests.e2e.installed import PASSWORD, open_cluster, pack_checkout
from tests.e2e.test_cluster_upgrade import DOMAIN, deploy_web, run_json_command
from tests.lab.debian import Machine
from tests.support.cluster import API_PORT, PROGRAM, clean_environment
from tests.support.constant_requests import Requests
from tests.support.images import write_busybox_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]


def reboot(server: Machine, home: Path, *arguments: str) -> int:
    """Run the command outside of the machines, and return its exit code."""
    login = {"HOME": str(home), "HIVEMIND_USERNAME": "admin", "HIVEMIND_PASSWORD": PASSWORD}
    command = [*PROGRAM, "node", "reboot", "--server", f"http://{server.address}:{API_PORT}", "--timeout", "3m"]
    return subprocess.run([*command, *arguments], env=clean_environment() | login, check=False).returncode


def test_no_request_fails_while_all_machines_reboot(tmp_path: Path) -> None:
    with open_cluster(3, pack_checkout(tmp_path), docker=True) as lab:
        first, address = lab.machine(1), f"{lab.place.network}.50"
        deploy_web(lab, tmp_path)
        first.shell(f"hivemind address create {address}")

        urls, began_s = (f"http://{address}:8080/hostname", f"http://{address}/hostname"), time.monotonic()
        with Requests(*urls, host=DOMAIN, pause_s=0.02) as requests:
            code = reboot(first, tmp_path, "--all")
        took_s = time.monotonic() - began_s
        print(f"{requests.answers.total()} requests answered in {took_s:.0f} s, failed: {requests.problems}")
        assert code == 0
        assert [machine.boots for machine in lab.machines] == [2, 2, 2]
        assert not requests.problems
        assert len(requests.answers) > 2, "replicas were replaced"
        assert [(node["status"], node["maintenance"]) for node in run_json_command(first, "node ls")] == [
            ("ready", False)
        ] * 3


def test_a_single_machine_reboots_only_with_accepted_downtime_and_keeps_its_data(tmp_path: Path) -> None:
    with open_cluster(1, pack_checkout(tmp_path), docker=True) as lab:
        machine, archive = lab.machine(1), write_busybox_archive(tmp_path)
        machine.copy(archive, "/root")
        machine.shell(f"docker load -i {archive.name}")
        write = "sh -c 'echo started >> /data/starts; exec sleep 3600'"
        machine.shell(f"hivemind run --name db --stop-grace-period 1s -v data:/data busybox:local {write}")

        assert (reboot(machine, tmp_path, "--all"), machine.boots) == (7, 1)
        assert (reboot(machine, tmp_path, "--all", "--accept-gap"), machine.boots) == (0, 2)
        starts = machine.shell("docker exec $(docker ps -q --filter label=hivemind.app=db) cat /data/starts")
        assert starts.split() == ["started"] * 2


def test_a_service_without_a_restart_policy_returns_after_systemctl_restart_docker(tmp_path: Path) -> None:
    """systemd keeps Docker's socket open meanwhile, so no request of the daemon fails."""
    with open_cluster(1, pack_checkout(tmp_path), docker=True) as lab:
        machine, archive = lab.machine(1), write_busybox_archive(tmp_path)
        machine.copy(archive, "/root")
        machine.shell(f"docker load -i {archive.name}")
        serve = "sh -c 'trap \"exit 0\" TERM; echo started >> /data/starts; while :; do sleep 0.1; done'"
        machine.shell(f"hivemind run --name web --restart no -v data:/data busybox:local {serve}")

        def wait_for_start(number: int) -> None:
            count = "hivemind exec web -- cat /data/starts | grep -c started"
            wait_until(lambda: machine.shell(count, check=False).strip() == str(number), 60, f"start {number}")

        wait_for_start(1)
        for number in (2, 3):
            machine.shell("systemctl restart docker")
            wait_for_start(number)
