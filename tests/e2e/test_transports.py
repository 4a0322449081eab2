"""Tests every traffic path (`path_table`) over every transport between nodes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from runtime.network.overlay.plan import VXLAN, WIREGUARD, gateway
from tests.e2e.clusters import Clusters
from tests.e2e.lab_cluster import NOT_YET, LabCluster
from tests.e2e.path_table import Row, deployed, wrong_rows
from tests.support.cli import command_line
from tests.support.waiting import WaitTimeout, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.haproxy, pytest.mark.timeout(900)]

_DIRECT = "eth0"
TRANSPORTS = {
    _DIRECT: (("overlay", "encrypt", "off"), ("admin", "config", "set", "overlay.direct", "true")),
    VXLAN: (("admin", "config", "set", "overlay.direct", "false"),),
    WIREGUARD: (("overlay", "encrypt", "wireguard"),),
}
"""The link that packets to other nodes take, and the commands that choose it."""


@pytest.fixture(scope="module")
def cluster_options() -> tuple[str, ...]:
    """The rows have the addresses of the containers, so a node that a busy machine holds up must keep them."""
    return ("--lost-after", "120")


def test_every_path_works_alike_over_every_transport(cluster: LabCluster, tmp_path: Path) -> None:
    _check_transports(cluster, tmp_path)


@pytest.fixture
def own_cluster(clusters: Clusters) -> Iterator[None]:
    """An overlay cannot give up a range, so other tests get another cluster."""
    clusters.stop()
    yield
    clusters.stop()


@pytest.mark.soak
def test_every_path_works_over_every_transport_with_ipv6(
    own_cluster: None, cluster: LabCluster, tmp_path: Path
) -> None:
    for number in cluster.numbers:
        settings = [f"net.ipv6.conf.{which}.disable_ipv6=0" for which in ("all", "default")]
        cluster.node(number).host.exec("sysctl", "-qw", *settings)
    assert cluster.cli(1, "overlay", "extend", "fd12:3456:789a::/48").returncode == 0

    def has_ipv6() -> bool:
        hosts = (cluster.node(number).host for number in cluster.numbers)
        return all(host.docker("network", "inspect", "hivemind", check=False).count("fd12:") for host in hosts)

    wait_until(has_ipv6, 60, "IPv6 on every node")
    rows = _check_transports(cluster, tmp_path)
    assert any("IPv6" in row.path for row in rows)


def _check_transports(cluster: LabCluster, folder: Path) -> list[Row]:
    """Returns the rows that it checked."""
    wrong: dict[str, list[str]] = {}
    with deployed(cluster, folder) as rows:
        try:
            for link in TRANSPORTS:
                _switch_to(cluster, link)
                # The rules of the new apps reach the nodes during the first round.
                wrong[link] = _list_persistently_wrong_rows(rows, may_leak_at_first=not wrong)
        finally:
            _switch_to(cluster, _DIRECT)
    assert not any(wrong.values()), "\n".join(f"{link}: {row}" for link, found in wrong.items() for row in found)
    return rows


def _list_persistently_wrong_rows(rows: list[Row], *, may_leak_at_first: bool) -> list[str]:
    """The rows that stay wrong. An open path may take a moment: a new tunnel has a handshake and a smaller MTU."""
    wrong = wrong_rows(rows)
    leaks = [] if may_leak_at_first else [row for row in wrong if not row.is_open]

    def all_right() -> bool:
        wrong[:] = wrong_rows(wrong)
        return not wrong

    try:
        wait_until(all_right, 30)
    except WaitTimeout:
        return [f"{row} is {'closed' if row.is_open else 'open'}" for row in wrong]
    return [f"{row} was open for a moment" for row in leaks]


def _switch_to(cluster: LabCluster, link: str) -> None:
    for command in TRANSPORTS[link]:
        done = command_line(cluster, 1)(*command)
        assert done.exit_code == 0, done.output
    gateways = {
        number: gateway(cluster.get(1, f"/nodes/{cluster.node(number).name}")["network"]["subnet"])
        for number in cluster.numbers
    }

    def is_taken() -> bool:
        return all(
            f" dev {link} " in cluster.node(number).host.exec("ip", "route", "get", address, check=False)
            for number in cluster.numbers
            for other, address in gateways.items()
            if other != number
        )

    wait_until(is_taken, 90, f"routes by {link} between all nodes", errors=NOT_YET, poll_s=0.2)
