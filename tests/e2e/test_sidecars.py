"""Tests replicas with sidecars in a real cluster: their shared network, also after a machine restart."""

import httpx2
import pytest

from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.lab

SHELL = ["sh", "-c"]


def test_a_sidecar_shares_the_network_of_its_replica_also_after_a_restart_of_the_machine(cluster: LabCluster) -> None:
    number, other = 2, 3

    def on(number: int) -> str:
        return f"node.id={cluster.node(number).name}"

    httpd = "httpd -f -p 8000 -h /etc"
    (db,) = cluster.deploy(1, "db", 1, command=httpd.split(), ports=[{"container_port": 8000}], node_affinity=on(other))
    (web,) = cluster.deploy(
        1,
        "web",
        1,
        command=[*SHELL, f"test -e /work/ready && exec {httpd}"],
        ports=[{"container_port": 8000, "host_port": 8080}],
        node_affinity=on(number),
        keep_lost=True,
        scratch=[{"mount_path": "/work", "name": "work", "memory": True}],
        init_containers=[
            {
                "name": "prepare",
                "image": "busybox:local",
                "command": [*SHELL, "touch /work/ready"],
                "scratch": [{"mount_path": "/work", "name": "work", "memory": True}],
            }
        ],
        sidecars=[{"name": "proxy", "image": "busybox:local", "command": ["sleep", "1000"]}],
    )

    def read(script: str) -> str:
        name = f"hivemind-{web['id']}.proxy"
        return cluster.node(number).host.docker("exec", name, *SHELL, script, check=False).strip()

    def connected() -> bool:
        name = read("hostname")
        with httpx2.Client(timeout=5, trust_env=False) as client:
            published = client.get(f"http://{cluster.node(other).address}:8080/hostname").text.strip()
        return (
            name == published == read("wget -qO- http://127.0.0.1:8000/hostname")
            and read(f"wget -qO- http://{db['ip_address']}:8000/hostname") == db["engine_id"][:12]
            and db["ip_address"] in read("nslookup db")
        )

    wait_until(connected, 60, "the sidecar to reach its replica and another app", errors=NOT_YET)
    cluster.node(number).host.kill_host()
    cluster.restart_host(number)
    cluster.wait_running(other, "web", 1)
    wait_until(connected, 60, "the same after the restart of the machine", errors=NOT_YET)
