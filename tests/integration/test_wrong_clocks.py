"""Tests that 30 seconds of a wrong clock cause no lasting damage, on real daemons with libfaketime."""

import shutil
import sysconfig
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from hivemind.peer.identity import Identity
from hivemind.recovery import offline
from runtime.volumes.backups.naming_and_retention import parse_backup_name
from tests.support.cluster import PROGRAM, Cluster, Node
from tests.support.leaders import NOT_YET, followers, leader, wait_all_voting
from tests.support.released import RELEASES, released_program
from tests.support.waiting import wait_until
from tests.sweep.stand_ins import archive

pytestmark = pytest.mark.needs("faketime")
LIBRARY = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}/faketime/libfaketime.so.1"
OFFSETS = ("+1h", "-1h", "+365d", "-365d")
ROLES = ("leader", "follower", "starting")


class FakeTimeCluster(Cluster):
    """Nodes whose clocks can be set."""

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        self.set_clock(number, "+0")
        faked = [f"LD_PRELOAD={LIBRARY}", f"FAKETIME_TIMESTAMP_FILE={self.data_dir}/clock-{number}"]
        faked += ["FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]
        # This workaround of libfaketime ends timed waits at once, so that threads spin for the interpreter's lock.
        faked += ["FAKETIME_FORCE_MONOTONIC_FIX=0"]
        return super().make_node(number, address, ["/usr/bin/env", *faked, *argv])

    def set_clock(self, number: int, offset: str) -> None:
        (self.data_dir / "clock").write_text(offset)
        (self.data_dir / "clock").replace(self.data_dir / f"clock-{number}")

    def ask(self, number: int, method: str, path: str, **more: Any) -> Any:
        with self.client(number, timeout_s=30) as client:
            answer = client.request(method, f"/api{path}", **more)
        assert answer.is_success, answer.text
        return answer.json()["data"]

    def list_alerts(self, number: int) -> list[str]:
        return [alert["id"] for alert in self.ask(number, "GET", "/alerts")["alerts"]]

    def list_backups(self) -> set[str]:
        return {path.name for path in (self.data_dir / "backups").glob("*/*.tar.zst")}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FakeTimeCluster]:
    """Three nodes, each with a volume that is backed up every two seconds."""
    with FakeTimeCluster(data_dir=tmp_path_factory.mktemp("clocks"), executed=True) as made:
        wait_all_voting(made)
        (made.data_dir / "backups").mkdir()
        for node in made.nodes:
            name = f"v{node.number}"
            made.ask(1, "POST", "/volumes/create", json={"name": name, "node": node.name})
            for _ in range(2):
                made.ask(1, "PUT", f"/volumes/{name}/restore", content=archive({"row": "1"}, compressed=True))
        # Only now: a restore on a node that counts as lost under their load keeps its data for good, with an alert.
        target = {"type": "directory", "path": str(made.data_dir / "backups")}
        for name in ("v1", "v2", "v3"):
            schedule = {"name": name, "volume": name, "schedule": "*/2 * * * * *", "target": target}
            made.ask(1, "POST", "/backup-schedules", json={**schedule, "keep": {"count": 1000, "age": "50m"}})
        wait_until(lambda: len(made.list_backups()) >= 15, 60, "some backups of each volume")
        yield made


@pytest.mark.parametrize(
    ("role", "offset", "duration_s"),
    [
        ("leader", "+365d", 0),
        *(pytest.param(role, offset, 30, marks=pytest.mark.soak) for role in ROLES for offset in OFFSETS),
    ],
)
def test_nothing_is_lost_and_the_cluster_recovers_from_wrong_clocks(
    site: FakeTimeCluster, role: str, offset: str, duration_s: int
) -> None:
    node = leader(site) if role == "leader" else followers(site)[0]
    other = node.number % 3 + 1
    backups, kept = site.list_backups(), site.ask(other, "GET", "/kept-copies")["kept_copies"]
    assert len(kept) == 3

    if role == "starting":
        node.sigterm()
    site.set_clock(node.number, offset)
    if role == "starting":
        node.start()
    until_s = time.monotonic() + duration_s
    # A node that starts a year off accepts no certificate, and so has no way to raise an alert.
    if role != "starting" or offset.endswith("h"):
        wait_until(lambda: f"clock-wrong.{node.name}" in site.list_alerts(other), 30, "the alert", errors=NOT_YET)
    time.sleep(max(0.0, until_s - time.monotonic()))
    site.set_clock(node.number, "+0")
    if not node.is_running():
        # It has refused to start. systemd tries again each second, unless the status is 2.
        assert (role, node.wait(), "clock" in node.log_tail(1)) == ("starting", 1, True)
        node.start()

    wait_all_voting(site, 120)
    wait_until(lambda: not site.list_alerts(other), 120, lambda: f"the end of {site.list_alerts(other)}", poll_s=1)
    assert backups <= site.list_backups()
    assert [each["id"] for each in site.ask(other, "GET", "/kept-copies")["kept_copies"]] == [
        each["id"] for each in kept
    ]
    before = site.list_backups()

    def have_new_backups() -> bool:
        return {name.partition("-")[0] for name in site.list_backups() - before} == {"v1", "v2", "v3"}

    wait_until(have_new_backups, 90, "a new backup of each volume")
    for number in (1, 2, 3):
        newest = site.ask(number, "GET", f"/backup-schedules/v{number}/backups")["backups"][0]["name"]
        assert newest not in before
    assert max(parse_backup_name(name).began_s for name in site.list_backups()) < time.time() + 60


# CI has the boot and the recovery in tests/sim/cluster/test_wrong_clocks.py.
@pytest.mark.soak
@pytest.mark.parametrize("release", [None, RELEASES[6]])
def test_a_single_node_boots_much_later_and_is_then_restored(tmp_path: Path, release: str | None) -> None:
    """A year later, its certificate has expired. Version 0.6.0 would refuse to start then, so it gets 30 days."""
    program = PROGRAM if release is None else released_program(tmp_path / "released", release)
    (tmp_path / "passphrase").write_text("correct horse battery")
    (tmp_path / "repository").mkdir()
    location = (str(tmp_path / "repository"), "--passphrase-file", str(tmp_path / "passphrase"))
    with FakeTimeCluster(data_dir=tmp_path / "cluster", nodes=1, program=program, executed=True) as site:
        node = site.node(1)

        def run(*words: str) -> str:
            done = site.cli(1, *words)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        def boot(offset: str) -> None:
            assert node.sigterm() == 0
            site.set_clock(1, offset)
            node.start()
            site.wait_ready([1])

        run("backup", "init", *location)
        site.ask(1, "POST", "/volumes/create", json={"name": "deleted"})
        boot("+365d" if release is None else "+30d")
        run("backup", "run")
        assert not Identity.load(node.data_dir).expired(time.time() + (365 if release is None else 30) * 86400)
        boot("+0")
        site.ask(1, "DELETE", "/volumes/deleted")
        site.ask(1, "POST", "/volumes/create", json={"name": "newer"})
        run("backup", "run")
        assert not Identity.load(node.data_dir).is_not_yet_valid(time.time())
        node.kill9()
        shutil.rmtree(node.data_dir)

        site.program = PROGRAM
        assert "in the future" not in run("admin", "restore", *location, "--data-dir", str(node.data_dir))
        assert list(offline.replay(node.data_dir / "raft").state.volumes) == ["newer"]


@pytest.mark.soak
def test_two_nodes_survive_a_backward_clock_step_and_a_restart(tmp_path: Path) -> None:
    with FakeTimeCluster(data_dir=tmp_path, nodes=2, executed=True) as site:
        site.ask(1, "POST", "/volumes/create", json={"name": "data", "node": site.node(1).name})
        site.ask(1, "PUT", "/volumes/data/restore", content=archive({"row": "1"}, compressed=True))

        def set_clocks(offsets: dict[int, str], wrong: list[int]) -> None:
            for number, offset in offsets.items():
                site.set_clock(number, offset)
            expected = [f"clock-wrong.{site.node(number).name}" for number in wrong]
            wait_until(lambda: sorted(site.list_alerts(1)) == expected, 60, f"only {expected}", errors=NOT_YET)

        set_clocks({1: "-10d", 2: "-10d"}, [1, 2])
        site.ask(1, "PUT", "/volumes/data/restore", content=archive({"row": "2"}, compressed=True))
        time.sleep(25)
        set_clocks({1: "+0", 2: "+0"}, [])
        set_clocks({2: "+10d"}, [2])
        site.node(1).sigterm()
        site.node(1).start()
        time.sleep(20)
        set_clocks({}, [2])
        assert len(site.ask(1, "GET", "/kept-copies")["kept_copies"]) == 1
