"""Tests nodes in different networks, one of them behind 1:1 NAT on a link with Tailscale's MTU."""

from collections.abc import Iterator

import pytest

from tests.e2e import reached
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.lab.engines import RELEASES, why_no_releases
from tests.lab.host_network import COMMON
from tests.lab.lab import Lab
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak]

_INNER = "192.168.77.2"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LabCluster]:
    if reason := why_no_releases():
        pytest.skip(reason)
    with Lab(2, network=COMMON, release=RELEASES["docker-28"]) as lab:
        lab.switch.put_behind_nat(2, _INNER, mtu=1280)
        with LabCluster(lab, data_dir=tmp_path_factory.mktemp("nat")) as cluster:
            yield cluster


def wait_connected(site: LabCluster) -> list[dict]:
    web = site.wait_running(1, "web", 2)
    found = ["not checked"]

    def works() -> bool:
        nodes = site.get(1, "/overlay")["nodes"]
        found[:] = [each["overlay_message"] for each in nodes if each["overlay_status"] != "connected"]
        found[:] = found or reached.failures(site, web)
        return not found

    try:
        wait_until(works, 90, "a connected overlay", errors=NOT_YET)
    except AssertionError as error:
        raise AssertionError(f"{error}: {found}") from error
    return web


def test_containers_on_different_networks_reach_each_other(site: LabCluster) -> None:
    reached.deploy_web(site, 2)
    assert {each["node_id"] for each in wait_connected(site)} == {node.name for node in site.nodes}
    tunnel = site.node(2).host.exec("ip", "-d", "link", "show", "hivemind-vxlan")
    assert "mtu 1230" in tunnel
    assert f"local {_INNER}" in tunnel


def test_wireguard_keeps_the_nat_mapping_open(site: LabCluster) -> None:
    assert site.cli(1, "overlay", "encrypt", "wireguard").returncode == 0

    def read_keepalives() -> list[list[str]]:
        command = ("wg", "show", "hivemind-wg", "persistent-keepalive")
        return [site.node(number).host.exec(*command, check=False).split()[1:] for number in site.numbers]

    wait_until(lambda: read_keepalives() == [["off"], ["25"]], 60, "keepalives from behind NAT")
    wait_connected(site)
