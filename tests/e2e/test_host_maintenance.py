"""Tests that a database's protections recover automatically after host maintenance. `-s` shows the times."""

import re
import shutil
import time
from collections.abc import Iterator

import pytest

from tests.e2e import maintained_site
from tests.e2e.lab_cluster import LabNode
from tests.e2e.maintained_site import EVENTS, MAJOR, Event, MaintainedSite, open_maintained_site
from tests.support.postgres_images import why_missing
from tests.support.waiting import wait_until

_MISSING = why_missing(MAJOR)
pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.haproxy,
    pytest.mark.skipif(_MISSING is not None, reason=_MISSING or ""),
    pytest.mark.timeout(1200),
]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MaintainedSite]:
    with open_maintained_site(tmp_path_factory.mktemp("maintenance")) as opened:
        yield opened


def check_event(site: MaintainedSite, event: Event, *, is_daemon_stopped: bool, role: str = "writer") -> None:
    node, began_s = site.find_writer() if role == "writer" else site.find_standby(), time.monotonic()
    if is_daemon_stopped:
        assert node.sigterm() == 0
    event(node)
    if not node.is_running():
        node.start()
    try:
        site.wait_protected()
    except AssertionError:
        print(site.cluster.log_tails(60))
        raise
    print(f"{event.__name__} on node {node.number}: protected after {time.monotonic() - began_s:.1f} s", flush=True)


@pytest.mark.guarantee
def test_protections_recover_after_one_event_of_each_kind(site: MaintainedSite) -> None:
    check_event(site, maintained_site.restart_docker, is_daemon_stopped=False)
    check_event(site, maintained_site.kill_containerd, is_daemon_stopped=False)
    check_event(site, maintained_site.kill_haproxy, is_daemon_stopped=False)
    check_event(site, maintained_site.flush_firewall, is_daemon_stopped=False)
    check_event(site, maintained_site.prune_docker, is_daemon_stopped=True)
    check_event(site, maintained_site.prune_networks, is_daemon_stopped=True)
    check_event(site, maintained_site.kill_service_during_freeze, is_daemon_stopped=False)


@pytest.mark.soak
@pytest.mark.parametrize("daemon", ["running", "stopped"])
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("role", ["writer", "standby"])
def test_protections_recover_after_every_event(site: MaintainedSite, event: Event, daemon: str, role: str) -> None:
    check_event(site, event, is_daemon_stopped=daemon == "stopped", role=role)


@pytest.mark.soak
def test_a_database_that_docker_has_forgotten_gets_no_second_server(site: MaintainedSite) -> None:
    def forget_containers(node: LabNode) -> None:
        host, forgotten = node.host, maintained_site.list_postmasters(node)
        host.kill_engine()
        shutil.rmtree(host.folder / "docker/containers", ignore_errors=True)  # Mount points remain.
        host.start_engine()

        def find_advice() -> re.Match[str] | None:
            assert maintained_site.list_postmasters(node) == forgotten
            return re.search(r"`kill ([0-9]+)`.* add -9", str(site.cluster.get(node.number, "/alerts")["alerts"]))

        # After SIGTERM, PostgreSQL waits for its clients, so this takes the advice for a process that ignores it.
        host.exec("sh", "-c", f"kill -9 {wait_until(find_advice, 180, 'an alert with advice')[1]}")

    check_event(site, forget_containers, is_daemon_stopped=False)


@pytest.mark.soak
def test_protections_recover_after_maintenance_longer_than_the_lease(site: MaintainedSite) -> None:
    def prune_after_failover(node: LabNode) -> None:
        maintained_site.kill_service(node)
        site.wait_failover(node)
        maintained_site.prune_docker(node)

    check_event(site, prune_after_failover, is_daemon_stopped=False)
