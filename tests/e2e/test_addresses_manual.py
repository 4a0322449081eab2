"""Tests the manual's page on floating addresses, and the refusal of addresses in use, on three hosts."""

from pathlib import Path
from typing import Any

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.keepalived, pytest.mark.soak]
WAIT_S = 60.0


def test_the_documented_commands_work_and_used_addresses_are_refused(tmp_path: Path) -> None:
    (home := tmp_path / "home").mkdir()
    with Lab(3) as lab, LabCluster(lab, data_dir=tmp_path / "data") as cluster:
        address = f"{lab.place.network}.50"
        (page,) = pages(["addresses"])
        Reader(cluster, home, {"192.168.1.50": address}).follow(page)

        def read_addresses() -> Any:
            with cluster.client(1) as client:
                return client.get("/api/addresses").json()["data"]["addresses"]

        def is_settled() -> bool:
            return sorted(each["state"] for each in read_addresses()[0]["candidates"]) == ["holding", "standby"]

        wait_until(is_settled, WAIT_S, lambda: f"a holder and a standby node: {read_addresses()}", poll_s=0.5)
        show = ("ip", "-o", "address", "show", "dev", "eth0", "to", address)
        holders = [node.name for node in cluster.nodes if lab.host(node.number).exec(*show).strip()]
        assert read_addresses()[0]["holders"] == holders

        refusals = {
            lab.place.gateway: "the machine with the hardware address",
            cluster.node(2).address: "belongs to node",
            f"{lab.place.network}.255": "the broadcast address",
            "198.51.100.50": "no interface with a subnet",
        }
        for refused, reason in refusals.items():
            done = cluster.cli(1, "address", "create", refused)
            assert (done.returncode != 0, reason in done.stderr) == (True, True), done.stdout + done.stderr
        assert [each["address"] for each in read_addresses()] == [address]
