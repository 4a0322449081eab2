"""Tests adding bare Debian machines as nodes, through a cloud provider and over SSH.

The provider is a server on this machine. The test does what cloud-init would do with the user data: it writes the files
and runs the commands. `ssh` is a program that enters the machine.
"""

import base64
import gzip
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml

from tests.e2e.installing import VERSION, build_package
from tests.hivemind.cloud.servers import served
from tests.hivemind.cloud.test_hetzner import Servers
from tests.lab.debian import DebianLab, Machine
from tests.support.images import write_busybox_archive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(3600)]


@pytest.fixture(scope="module")
def package() -> Path:
    return build_package()


@pytest.fixture
def lab() -> Iterator[DebianLab]:
    with DebianLab(3) as lab:
        yield lab


def run_cloud_init(machine: Machine, user_data: str) -> None:
    """What cloud-init does at the first boot."""
    content = yaml.safe_load(user_data)
    for file in content["write_files"]:
        path = machine.root / file["path"].lstrip("/")
        path.write_bytes(gzip.decompress(base64.b64decode(file["content"])))
        path.chmod(int(file["permissions"], 8))
    for command in content["runcmd"]:
        subprocess.run(machine.argv(command), check=True, stdin=subprocess.DEVNULL)


def bootstrap(first: Machine, package: Path, url: str) -> str:
    """Begins a cluster that has a provider at `url`. Returns the admin's password."""
    first.copy(package, "/root")
    first.shell(f"apt-get install -y ./hivemind_{VERSION}_amd64.deb && hivemind admin install-service")
    password = first.shell("journalctl -u hivemind | grep password").split()[-1]
    first.shell(f"hivemind login --password {password}")
    account = {"name": "hz", "provider_type": "hetzner", "region": "fsn1", "secret": "token", "endpoint": url}
    (first.root / "root/provider.json").write_text(json.dumps(account))
    first.shell("echo secret | hivemind secret create token - && hivemind cloud-provider create -f provider.json")
    return password


def test_machines_join_as_nodes_and_are_removed(package: Path, lab: DebianLab, tmp_path: Path) -> None:
    first, second, third = lab.machines
    provider = Servers()
    with served(provider, lab.place.observer) as url, ThreadPoolExecutor() as pool:
        password = bootstrap(first, package, url)
        made = first.shell("hivemind cloud create web-1 --provider hz --type cx11 --label disk=ssd -o json")
        assert json.loads(made)["id"] == "50"
        user_data = next(body for name, body in provider.asked if name == "POST /v1/servers")["user_data"]

        environment = {
            "HIVEMIND_SERVER": f"http://{first.address}:4483",
            "HIVEMIND_USERNAME": "admin",
            "HIVEMIND_PASSWORD": password,
            "PATH": f"{tmp_path}:{os.environ['PATH']}",
        }
        ssh = tmp_path / "ssh"
        enter = " ".join(third.argv(["sh", "-s"]))
        ssh.write_text(f'#!/bin/sh\n[ "$*" = "-p 2222 -- root@third sh -s" ] || exit 9\nexec {enter}\n')
        ssh.chmod(0o755)
        add = [sys.executable, "-m", "hivemind", "node", "add", "-p", "2222", "root@third"]
        booted = pool.submit(run_cloud_init, second, user_data)
        added = subprocess.run(add, env={**os.environ, **environment}, capture_output=True, text=True, check=False)
        assert added.returncode == 0, added.stderr
        assert "root@third is node m3" in added.stdout
        booted.result()

        first.shell("hivemind wait --nodes 3")
        name = json.loads(first.shell("hivemind cloud info web-1 -o json"))["node_id"]
        node = json.loads(first.shell(f"hivemind node info {name} -o json"))
        assert (node["address"], node["cloud_instance"], node["labels"]["disk"]) == (second.address, "web-1", "ssd")
        assert not list((second.root / "root").glob("hivemind*")), "the script with the token is gone"

        archive = write_busybox_archive(tmp_path)
        for machine in lab.machines:
            machine.copy(archive, "/root")
            machine.shell(f"docker load -i {archive.name}")
        on_it = "--node-affinity hivemind.machine=web-1"
        first.shell(f"hivemind run --name web {on_it} busybox:local httpd -f -p 80 -h /etc")
        assert json.loads(first.shell("hivemind ps -o json"))[0]["node_id"] == name
        first.shell("hivemind app delete web && hivemind cloud delete web-1")
        wait_until(lambda: ("DELETE /v1/servers/50", {}) in provider.asked, 60.0, "the machine is deleted")
        wait_until(lambda: name not in first.shell("hivemind node ls"), 60.0, "its node is gone")


def test_a_node_pool_keeps_a_machine_only_while_a_container_needs_it(
    package: Path, lab: DebianLab, tmp_path: Path
) -> None:
    first, second, _ = lab.machines
    provider = Servers()
    with served(provider, lab.place.observer) as url:
        bootstrap(first, package, url)
        first.shell("hivemind pool create workers --provider hz --type cx11 --min 0 --max 1")
        affinity = "--node-affinity hivemind.pool=workers"
        first.shell(f"hivemind run -d --name web {affinity} busybox:local httpd -f -p 80 -h /etc")

        def ordered() -> list[str]:
            return [body["user_data"] for name, body in provider.asked if name == "POST /v1/servers"]

        run_cloud_init(second, wait_until(ordered, 60.0, "the order of a machine")[0])
        archive = write_busybox_archive(tmp_path)
        second.copy(archive, "/root")
        second.shell(f"docker load -i {archive.name}")
        first.shell("hivemind wait --nodes 2")
        running = "hivemind app info web -o json"
        wait_until(lambda: json.loads(first.shell(running))["running_replicas"] == 1, 90.0, "the container")
        assert len(ordered()) == 1
        first.shell("hivemind app delete web && hivemind pool rm workers")
        wait_until(lambda: ("DELETE /v1/servers/50", {}) in provider.asked, 60.0, "the machine is deleted")
