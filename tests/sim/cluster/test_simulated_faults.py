"""Tests that each simulated fault takes effect and heals, and that a seed reproduces a run."""

import itertools
import json
import time

import httpx2
import pytest
import trio
import yaml

from membership import UdpTransport
from tests.support.apps import containers, delete, deploy, wait_running
from tests.support.leaders import followers, leader, status, wait_all_voting, wait_voters_chosen
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.faults import Faults
from tests.support.simulated.host import current_host
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Site:
    """A cluster with a seed. Its stack `shop` has a database that writes a row each second.

    `acknowledged` has the node, the row and the time of each write while the database was not fenced.
    """

    def __init__(self, cluster, home):
        self.cluster, self.home, self.faults = cluster, home, Faults(cluster)
        self.acknowledged, self._rows = [], itertools.count()
        cluster.programs["db"] = self._write_rows
        wait_voters_chosen(cluster)

    async def _write_rows(self, process):
        while True:
            with (process.volumes["/data"] / "rows").open("a") as file:
                file.write(f"{(row := next(self._rows))}\n")
            if not process.is_fenced:
                self.acknowledged.append((process.node, row, trio.current_time()))
            await trio.sleep(1)

    def run(self, *words, at=1, fails=False):
        done = self.cluster.cli(at, *map(str, words))
        assert bool(done.returncode) == fails, done.stdout + done.stderr
        return done.stdout if "json" in words else done.stdout + done.stderr

    def read(self, *words, at=1):
        return json.loads(self.run(*words, "-o", "json", at=at))

    def deploy(self, node=None, **volume):
        service = {"image": "db:1", "command": ["db"], "volumes": ["rows:/data", "files:/files"]}
        if node is not None:
            service["deploy"] = {"placement": {"constraints": [f"node.id=={node.name}"]}}
        volumes = {name: {"x-hivemind": dict(volume)} if volume else {} for name in ("rows", "files")}
        project = {"services": {"db": service}, "volumes": volumes}
        (self.home / "compose.yaml").write_text(yaml.safe_dump(project))
        self.run("stack", "deploy", "-f", self.home / "compose.yaml", "shop")

    def init_backups(self):
        (self.home / "target").mkdir()
        (passphrase := self.home / "passphrase").write_text("correct horse\n")
        self.run("backup", "init", self.home / "target", "--passphrase-file", passphrase, "--schedule", "off")

    def list_databases(self):
        return [process for process in self.cluster.list_running() if process.argv[0] == "db"]

    def time_write(self, number):
        began_s = time.monotonic()
        deploy(self.cluster, number, {"name": "idle", "image": "idle", "replicas": 0}, running=False)
        took_s = time.monotonic() - began_s
        delete(self.cluster, number, "idle")
        return took_s


@pytest.fixture
def open_site(simulate, tmp_path):
    return lambda nodes=3: Site(simulate(nodes=nodes, seed=1), tmp_path)


def test_an_isolated_leader_is_replaced_and_returns(open_site):
    site = open_site()
    cluster, old = site.cluster, leader(site.cluster)
    others = [node.number for node in followers(cluster)]
    fault = site.faults.isolate(old.number)
    time.sleep(40)
    assert leader(cluster, others) is not old
    assert old.name not in cluster.ready_nodes(others[0])
    assert not status(cluster, old.number).get("leader")
    fault.heal()
    wait_all_voting(cluster)
    assert not site.faults.active


def test_a_partial_partition_cuts_only_its_link(open_site):
    site = open_site()
    cluster, first = site.cluster, leader(site.cluster)
    one, other = followers(cluster)
    deploy(cluster, 1, {"name": "web", "image": "web", "command": ["sleep", "600"], "replicas": 3})
    (name,) = [each["id"] for each in containers(cluster, 1, "web") if each["node_id"] == other.name]
    site.faults.partition([one.number], [other.number])
    time.sleep(30)
    cluster.wait_ready([1, 2, 3], 1)
    site.run("logs", name, at=first.number)
    assert other.name in site.run("logs", name, at=one.number, fails=True)


def test_a_one_way_partition_loses_only_the_packets_of_its_senders(open_site):
    site = open_site()
    one, two = site.cluster.node(1), site.cluster.node(2)

    async def arrives(wait, *arguments):
        with trio.move_on_after(1):
            await wait(*arguments)
            return True
        return False

    async def exchange():
        mark = current_host.set(one.host)
        (listener,) = await trio.open_tcp_listeners(9, host=two.address)
        async with (
            listener,
            await trio.open_tcp_stream(two.address, 9) as at_one,
            await listener.accept() as at_two,
            await UdpTransport.bind((one.address, 9)) as udp_one,
            await UdpTransport.bind((two.address, 9)) as udp_two,
        ):
            fault = site.faults.partition([1], [2], one_way=True)
            for stream in (at_one, at_two):
                await stream.send_all(b"hello")
            await udp_one.send(b"hello", udp_two.address)
            await udp_two.send(b"hello", udp_one.address)
            assert [await arrives(each.receive) for each in (udp_one, udp_two)] == [True, False]
            assert [await arrives(trio.lowlevel.wait_readable, each.socket) for each in (at_one, at_two)] == [
                True,
                False,
            ]
            assert not await arrives(trio.open_tcp_stream, two.address, 9)
            fault.heal()
            assert await arrives(trio.lowlevel.wait_readable, at_two.socket)
            assert not await arrives(udp_two.receive)
        current_host.reset(mark)

    trio.run(exchange)


@pytest.mark.parametrize(
    "fault",
    [pytest.param("isolate", marks=pytest.mark.soak), pytest.param("freeze", marks=pytest.mark.soak), "power_off"],
)
def test_a_replicated_volume_fails_over_after_its_writer_is_fenced(open_site, fault):
    site = open_site()
    site.deploy(copies=2)
    time.sleep(10)
    (old,) = site.list_databases()
    getattr(site.faults, fault)(old.node)
    before = [row for _, row, _ in site.acknowledged]
    (new,) = wait_until(lambda: [each for each in site.list_databases() if each.node != old.node], 90, "a failover")
    time.sleep(3)
    assert old.ended.is_set() if fault == "power_off" else old.is_fenced and not old.ended.is_set()
    assert [node for node, _ in itertools.groupby(node for node, _, _ in site.acknowledged)] == [old.node, new.node]
    rows = [int(row) for row in (new.volumes["/data"] / "rows").read_text().split()]
    assert set(before[:-3]) <= set(rows)

    site.faults.heal_all()
    wait_all_voting(site.cluster)
    wait_until(lambda: site.list_databases() == [new], 60, "the old writer has stopped")


def test_a_frozen_machine_runs_nothing_until_it_thaws(open_site):
    site = open_site(nodes=1)
    site.deploy()
    fault, rows = site.faults.freeze(1, containers=True), len(site.acknowledged)
    with site.cluster.client(1) as client:
        with pytest.raises(httpx2.ReadTimeout):
            client.get("/api/health")
        assert len(site.acknowledged) == rows
        fault.heal()
        time.sleep(2)
        assert len(site.acknowledged) > rows
        assert client.get("/api/health").status_code == 200


def test_a_daemon_restarts_when_its_last_kill_fault_ends(open_site):
    site = open_site(nodes=1)
    site.deploy()
    databases, node = site.list_databases(), site.cluster.node(1)
    site.faults.freeze(1)
    first, second = site.faults.kill_daemon(1), site.faults.kill_daemon(1)
    first.heal()
    time.sleep(10)
    assert not node.is_running()
    assert site.faults.active == [second]
    second.heal()
    wait_all_voting(site.cluster)
    assert site.list_databases() == databases


def test_slow_fsync_delays_writes_and_prolongs_the_freeze_of_a_backup(open_site):
    site = open_site(nodes=1)
    site.deploy(pooled=True)
    site.init_backups()
    fault = site.faults.slow_fsync(1, 0.4)
    assert site.time_write(1) >= 0.4
    (database,), seen = site.list_databases(), set()

    async def watch():
        seen.add(database.is_frozen)

    with site.cluster.loop.repeat([watch], pause_s=0.2):
        site.run("backup", "run", "shop")
    assert seen == {False, True}
    assert not database.is_frozen
    fault.heal()
    assert site.time_write(1) < 0.4


def test_a_wrong_clock_raises_an_alert_about_its_node_only(open_site):
    site = open_site()

    def list_alerts():
        return [each["message"] for each in site.read("alert", "ls") if each["kind"] == "clock-wrong"]

    fault = site.faults.shift_clock(2, 3600)
    (message,) = wait_until(list_alerts, 60, "the alert")
    assert f"node {site.cluster.node(2).name} is ahead by 60 minutes" in message
    fault.heal()
    wait_until(lambda: not list_alerts(), 60, "the alert has ended")


def test_backups_fail_while_their_target_is_unreachable(open_site):
    site = open_site(nodes=1)
    site.deploy()
    site.init_backups()
    fault = site.faults.block_backup_target()
    assert "Host is down" in site.run("backup", "run", "shop", fails=True)
    fault.heal()
    site.run("backup", "run", "shop")


def test_only_missing_images_need_the_registry(open_site):
    site = open_site(nodes=1)
    cluster, body = site.cluster, {"image": "known:1", "command": ["sleep", "600"], "replicas": 1}
    deploy(cluster, 1, {**body, "name": "first"})
    fault = site.faults.block_registry()
    deploy(cluster, 1, {**body, "name": "second"})
    deploy(cluster, 1, {**body, "name": "third", "image": "unknown:1"}, running=False)
    wait_until(lambda: "the registry does not respond" in str(containers(cluster, 1, "third")), 60, "a failed pull")
    assert len(cluster.list_running()) == 2
    fault.heal()
    wait_running(cluster, 1, "third", 1, 300)


def record_trace(home, seed, nodes):
    """Run a history with all kinds of faults, a backup and a restore."""
    home.mkdir()
    with SimulatedCluster(data_dir=home / "cluster", nodes=nodes, seed=seed) as cluster:
        site = Site(cluster, home)
        site.deploy(**({"pooled": True} if nodes == 1 else {"copies": 2}))
        site.init_backups()
        site.faults.slow_fsync(1, 0.05)
        site.run("backup", "run", "shop")
        site.faults.shift_clock(nodes, -100)
        (site.faults.power_off if nodes == 1 else site.faults.isolate)(site.list_databases()[0].node)
        time.sleep(30)
        site.faults.heal_all()
        time.sleep(5)
        wait_all_voting(cluster)
        cluster.note(site.run("backup", "restore", "shop", "--yes"))
        cluster.note(repr(site.acknowledged))
    return cluster.trace


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.soak)])
def test_a_seed_reproduces_the_same_trace(tmp_path, nodes):
    first = record_trace(tmp_path / "first", 5, nodes)
    assert record_trace(tmp_path / "another-folder", 5, nodes) == first
    assert any("container" in line for line in first)
    if nodes == 1:
        assert record_trace(tmp_path / "other", 6, nodes) != first
