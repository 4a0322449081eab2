"""Tests `hivemind cluster upgrade` on three installed machines with Docker, while each serves requests."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from consensus.log.feature_levels import LEVEL
from tests.e2e.installed import HIGHER_LEVEL, install, make_startup_fault, open_cluster, pack_checkout, write_variant
from tests.e2e.installing import typed
from tests.lab.debian import DebianLab, Machine
from tests.support.constant_requests import Requests
from tests.support.images import write_busybox_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]
DOMAIN = "shop.internal"
FAULT = 'assert not os.path.exists("/root/broken"), "this version is broken"'


def run_json_command(machine: Machine, command: str):
    return json.loads(machine.shell(f"hivemind {command} -o json"))


def list_containers(lab: DebianLab) -> list[str]:
    return [machine.shell("docker ps -q --filter name=web") for machine in lab.machines]


def deploy_web(lab: DebianLab, folder: Path) -> None:
    archive = write_busybox_archive(folder)
    for machine in lab.machines:
        machine.copy(archive, "/root")
        machine.shell(f"docker load -i {archive.name}")
    flags = f"--name web --replicas 2 -p 8080:80 --domain http://{DOMAIN}=80"
    lab.machine(1).shell(f"hivemind run {flags} busybox:local httpd -f -p 80 -h /etc")
    for machine in lab.machines:
        for target in (f"-H 'Host: {DOMAIN}' http://{machine.address}", f"http://{machine.address}:8080"):
            ask = f"curl -fsk -m 5 {target}/hostname"
            wait_until(lambda ask=ask: lab.machine(1).shell(ask, check=False), 120, ask)


@contextmanager
def expect_no_failed_request(lab: DebianLab, what: str) -> Iterator[None]:
    """Ask the published port and the domain at each machine."""
    urls = [
        f"{url}/hostname" for each in lab.machines for url in (f"http://{each.address}:8080", f"http://{each.address}")
    ]
    with Requests(*urls, host=DOMAIN, pause_s=0.1) as requests:
        yield
    print(f"{what}: {requests.answers.total()} requests answered, {len(requests.problems)} failed")
    assert not requests.problems
    assert len(requests.answers) == 2


def test_no_request_fails_and_a_version_that_does_not_start_leaves_a_working_cluster(tmp_path: Path) -> None:
    old = pack_checkout(tmp_path)
    with open_cluster(3, old, docker=True) as lab:
        source, chief, follower = lab.machines
        deploy_web(lab, tmp_path)
        containers = list_containers(lab)
        new = write_variant(old, tmp_path / "new.tar", HIGHER_LEVEL | make_startup_fault(follower, FAULT))
        follower.shell("touch /root/broken")

        with expect_no_failed_request(lab, "a version that does not start"):
            install(source, new)
            if (status := run_json_command(chief, "cluster status"))["leader"] != status["node_id"]:
                source.shell(f"hivemind cluster transfer-leader {status['node_id']}")
            printed = chief.shell("hivemind cluster upgrade 2>&1; echo exit $?")
            print(printed)
            assert printed.endswith("exit 1")
            assert "this version is broken" in printed
            nodes = run_json_command(follower, "cluster upgrade --status")["nodes"]
            assert [node["status"] for node in nodes] == ["current", "rolled_back", "waiting"]
            follower.shell("hivemind wait --nodes 3 && hivemind run --name other busybox:local sleep 3600")
            assert run_json_command(follower, "cluster status")["feature_level"] == LEVEL

        follower.shell("rm /root/broken")
        with expect_no_failed_request(lab, "an upgrade"):
            print(typed(chief, "hivemind cluster upgrade"))
            wait_until(
                lambda: run_json_command(chief, "cluster status")["feature_level"] == LEVEL + 1, 60, "the next level"
            )

        report = run_json_command(follower, "cluster upgrade --status")
        print(report["started_at"], "to", report["finished_at"])
        assert [node["status"] for node in report["nodes"]] == ["current", "upgraded", "upgraded"]
        assert json.loads(follower.shell("hivemind cluster upgrade -o json"))["backup"] is None
        assert run_json_command(source, f"admin inspect {report['backup']}")["apps"] == 2
        assert list_containers(lab) == containers
