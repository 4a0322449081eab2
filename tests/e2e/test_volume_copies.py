"""Tests that a database on a replicated volume survives a machine loss and a drain.

The soak tests cover other faults.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.copied_databases import NOT_YET, WAIT_S, Site, open_site, why_no_databases
from tests.e2e.installing import ROOT
from tests.hivemind.manual.followed import pages
from tests.hivemind.manual.reader import Reader
from tests.support.cluster import clean_environment
from tests.support.postgres_images import make_archive, name_image, why_missing
from tests.support.program_images import POSTGRES_IMAGE
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.skipif(why_no_databases() is not None, reason=why_no_databases() or ""),
    pytest.mark.timeout(900),
]


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with open_site(tmp_path / "cluster") as opened:
        yield opened


@pytest.mark.guarantee
def test_a_database_survives_a_drain_and_a_power_cut(site: Site) -> None:
    load = site.start(site.make_postgres(), node=2, copies=2)
    site.wait_protected(load.database)
    load.wait_rows()

    maintenance = f"/nodes/{site.cluster.node(2).name}/maintenance"
    site.call("POST", maintenance, {"enable": True, "drain": True})
    writer = load.wait_rows(but=2)
    assert load.settle("drain").failover is None
    site.call("POST", maintenance, {"enable": False})

    site.wait_protected(load.database, writer)

    def list_moving() -> set[str]:
        fates = site.call("GET", f"/nodes/{site.cluster.node(writer).name}/survival")["fates"]
        return {each["kind"] for each in fates if each["outcome"] == "moves"}

    wait_until(lambda: list_moving() == {"app", "volume"}, WAIT_S, lambda: f"the forecast, not {list_moving()}")
    site.cut_power(writer)
    load.wait_rows(but=writer)
    assert load.settle("power cut", died=True).failover
    assert [copy["node_id"] for copy in load.database.list_kept_copies()] == [site.cluster.node(writer).name]


@pytest.mark.soak
@pytest.mark.parametrize("is_managed", [True, False])
def test_the_drill_reports_a_power_cut_and_removes_only_its_own_resources(
    site: Site, tmp_path: Path, is_managed: bool
) -> None:
    cluster = site.cluster
    if is_managed and (reason := why_missing(18)):
        pytest.skip(reason)
    for host in cluster.lab.hosts if is_managed else ():
        host.engine.load_image(make_archive(18))
    cluster.deploy(1, "bystander", 3)
    site.call("POST", "/volumes/create", {"name": "data"})
    os.mkfifo(switch := tmp_path / "switch")
    options = ["--image", name_image(18)] if is_managed else ["--image", POSTGRES_IMAGE, "--plain-copies"]
    options += ["--node", cluster.node(2).name, "--timeout", str(WAIT_S), "--yes"]
    options += ["--off", f"echo $NODE > {switch}", "--on", f"echo $ADDRESS > {switch}"]
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = clean_environment() | cluster.login_variables(1) | {"PATH": path}
    # -S: the drill needs no installed package.
    command = [sys.executable, "-S", "-m", "scripts.drill", *options]
    with (
        open(os.open(switch, os.O_RDWR | os.O_NONBLOCK), "rb", buffering=0) as orders,
        subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True) as drill,
    ):

        def read_order() -> bytes | None:
            assert drill.poll() is None, drill.communicate()[0]
            return orders.read(100)

        try:
            assert wait_until(read_order, 2 * WAIT_S, "the order to cut the power").split() == [
                cluster.node(2).name.encode()
            ]
            site.cut_power(2)
            assert wait_until(read_order, 2 * WAIT_S, "the order to start").split() == [
                cluster.node(2).address.encode()
            ]
            site.power_on(2)
            report = drill.communicate(timeout=2 * WAIT_S)[0]
        finally:
            drill.kill()

    print(report)
    assert drill.returncode == 0
    assert "beside default/bystander" in report
    assert re.search("rows lost +0 of" if is_managed else "if the machine was only cut off", report)
    assert [app["name"] for app in site.call("GET", "/apps")["apps"]] == ["bystander"]
    assert [volume["namespace"] for volume in site.call("GET", "/volumes")["volumes"]] == ["default"]
    assert not site.call("GET", "/security/secrets")["secrets"]

    def list_data() -> list[Path]:
        return [path for number in cluster.numbers for path in site.find_pool(number).glob("[vm]*/*/*/")]

    wait_until(lambda: not list_data(), WAIT_S, lambda: f"the removal of {list_data()}", poll_s=0.5, errors=NOT_YET)
    assert not site.call("GET", "/kept-copies")["kept_copies"]


@pytest.mark.soak
def test_the_documented_volume_replication_commands_work(site: Site, tmp_path: Path) -> None:
    (home := tmp_path / "home").mkdir()
    reader = Reader(site.cluster, home, {"postgres:17": POSTGRES_IMAGE})
    (copies,), (lost,) = pages(["volume-copies"]), pages(["lost-data"])

    def follow(text: str, given: str = "") -> None:
        (tmp_path / copies.name).write_text(text)
        reader.follow(tmp_path / copies.name, given)

    def read_volume() -> dict:
        return site.call("GET", "/volumes/data?namespace=shop")

    beginning, heading, rest = copies.read_text().partition("## Planned moves")
    follow(beginning, "hivemind volume create uploads -n shop")
    wait_until(lambda: read_volume()["replication"]["ready"] == 2, WAIT_S, "the copy", poll_s=0.5, errors=(TypeError,))
    follow(heading + rest)
    assert read_volume()["node_id"] == site.cluster.node(3).name

    wait_until(lambda: read_volume()["replication"]["ready"] == 2, WAIT_S, "the copy after the move", poll_s=0.5)
    site.cut_power(3)

    def waits() -> bool:
        return "failover-waits" in str(site.call("GET", "/alerts"))

    wait_until(waits, WAIT_S, "the alert", poll_s=0.5, errors=NOT_YET)
    follow(lost.read_text().partition("### Replicated volume")[2].partition("### Unreplicated volume")[0])
    assert read_volume()["replication"]["last_failover"]["former_node_id"] == site.cluster.node(3).name
