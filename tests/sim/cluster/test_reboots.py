"""Tests `hivemind node reboot` on simulated machines. Their `reboot_command` is `true`, and is never run."""

import json
import time
from collections import Counter

import pytest
import trio

from hivemind.reboots import machine_rebooter
from tests.support.apps import containers, deploy
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import current_node
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Machines:
    """Reboots simulated nodes: stops the daemon, kills the containers, and starts the daemon `down_s` later."""

    def __init__(self, monkeypatch):
        self.boots, self.commands, self.down, self.most_down = Counter(), [], set(), 0
        self.down_s, self.delay_s, self.failure, self.dead = 8.0, 0.0, "", set()
        monkeypatch.setattr(machine_rebooter, "read_boot_id", lambda: f"boot-{self.boots[current_node.get().name]}")
        monkeypatch.setattr(machine_rebooter, "run_reboot_command", self._run_command)

    async def _run_command(self, command):
        node = current_node.get()
        self.commands.append(node.name)
        if not self.failure:
            node.loop.nursery.start_soon(self._reboot, node)
        return self.failure

    async def _reboot(self, node):
        await trio.sleep(self.delay_s)
        self.down.add(node.name)
        self.most_down = max(self.most_down, len(self.down))
        await node.shut_down()
        node.engine.kill_all()
        self.boots[node.name] += 1
        await trio.sleep(self.down_s)
        if node.name not in self.dead:
            self.down.remove(node.name)
            await trio.to_thread.run_sync(node.start)


@pytest.fixture
def machines(monkeypatch):
    return Machines(monkeypatch)


@pytest.fixture
def start(simulate, machines):
    def start(nodes):
        cluster = simulate(nodes=nodes, options=["--reboot-command", "true"])
        if nodes == 3:
            wait_all_voting(cluster)
        return cluster

    return start


def reboot(cluster, *arguments, at=1):
    return cluster.cli(at, "node", "reboot", *arguments)


def get_data(cluster, path, at=1):
    with cluster.client(at) as client:
        return client.get(f"/api{path}").raise_for_status().json()["data"]


def list_inactive(cluster, at=1):
    return [node["id"] for node in get_data(cluster, "/nodes", at)["nodes"] if node["maintenance"]]


def list_alerts(cluster, at=1):
    return [alert for alert in get_data(cluster, "/alerts", at)["alerts"] if alert["id"] == "reboot-failed"]


def wait_for(cluster, at=1, **wanted):
    def matches():
        return wanted.items() <= get_data(cluster, "/cluster/reboot", at)["reboot"].items()

    wait_until(matches, 120, f"a reboot with {wanted}", poll_s=0.5)


def deploy_database(cluster):
    assert cluster.cli(1, "volume", "create", "data").returncode == 0
    deploy(cluster, 1, Sleeper(cluster, "db").body(1, volumes=[{"name": "data", "mount_path": "/data"}]))
    (replica,) = containers(cluster, 1, "db")
    return next(node for node in cluster.nodes if node.name == replica["node_id"])


@pytest.mark.parametrize("nodes", [2, pytest.param(3, marks=pytest.mark.soak)])
def test_all_machines_reboot_once_and_one_at_a_time_while_the_replicas_run(start, machines, nodes):
    cluster, fewest = start(nodes), []
    web = Sleeper(cluster, "web")
    deploy(cluster, 1, web.body(2))
    deploy(
        cluster, 1, {"name": "agent", "image": "agent", "command": ["sleep", "86400"], "mode": "global"}, running=False
    )
    first_leader = leader(cluster)

    async def count():
        fewest.append(len(web.processes()))

    with cluster.loop.repeat([count], pause_s=0.2):
        done = reboot(cluster, "--all")

    assert done.returncode == 0, done.stderr
    assert "waiting for the server to respond again" in done.stderr
    assert sorted(machines.commands) == [node.name for node in cluster.nodes]
    assert done.stdout == f"Rebooted {', '.join(machines.commands)}\n"
    assert (machines.commands[-1], machines.most_down, min(fewest)) == (first_leader.name, 1, 2)
    assert list_inactive(cluster) == []
    assert [each["status"] for each in containers(cluster, 1, "agent")] == ["running"] * nodes


def test_a_single_node_lists_all_downtime_and_reboots_if_it_is_accepted(start, machines):
    cluster = start(1)
    deploy_database(cluster)
    deploy(cluster, 1, Sleeper(cluster, "web").body(2))

    for arguments in (["--all"], ["--all", "--dry-run"]):
        refused = reboot(cluster, *arguments)
        assert refused.returncode == 7
        for reason in (
            "lose its quorum",
            "app db would stop: its volume data has no replica",
            "web would stop: its rep",
        ):
            assert reason in refused.stdout + refused.stderr
    assert reboot(cluster, "--all", "--dry-run", "--accept-gap").returncode == 0
    assert (machines.commands, get_data(cluster, "/cluster/reboot")) == ([], {"reboot": None})

    machines.down_s = 40.0
    done = reboot(cluster, "--all", "--accept-gap", "--timeout", "30")
    assert done.returncode == 0, done.stderr
    assert (len(machines.commands), len(cluster.list_running()), list_inactive(cluster)) == (1, 3, [])


def test_a_daemon_that_is_not_a_system_service_reboots_nothing(simulate, machines, monkeypatch):
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    cluster = simulate(nodes=1)
    refused = reboot(cluster, "--all", "--accept-gap")
    assert (refused.returncode, machines.commands) == (7, [])
    assert "is not the systemd service, and has no setting reboot_command" in refused.stderr
    name = cluster.node(1).name
    for arguments, code in (([], 2), ([name, "--all"], 2), ([name, name], 2), (["x"], 6), (["--cancel"], 7)):
        assert reboot(cluster, *arguments).returncode == code, arguments
    assert "timeout: expected" in reboot(cluster, "--all", "--timeout", "0").stderr


def test_a_command_that_fails_is_reported_and_the_node_is_active_again(start, machines):
    cluster = start(1)
    machines.failure = "`true` exited with code 1: inhibited"
    done = reboot(cluster, "--all", "--accept-gap")
    assert (done.returncode, list_inactive(cluster), len(machines.commands)) == (1, [], 1)
    assert "inhibited" in done.stderr
    assert "inhibited" in list_alerts(cluster)[0]["message"]
    assert reboot(cluster, "--cancel").returncode == 0
    assert list_alerts(cluster) == []


@pytest.mark.soak
def test_the_run_stops_at_a_machine_that_does_not_return(start, machines):
    cluster = start(3)
    at, (lost, spared) = leader(cluster).number, followers(cluster)
    machines.dead.add(lost.name)
    done = reboot(cluster, lost.name, spared.name, "--timeout", "30", at=at)
    assert (done.returncode, machines.commands, list_inactive(cluster, at)) == (1, [lost.name], [lost.name])
    assert "the machine is not back" in done.stderr
    assert f"`hivemind node reboot {spared.name}` continues" in done.stderr
    assert list_alerts(cluster, at)[0]["severity"] == "critical"

    refused = reboot(cluster, spared.name, at=at)
    assert f"lose its quorum: voter {lost.name} is not ready" in refused.stderr
    assert f"{lost.name}: the node is " in reboot(cluster, "--all", "--accept-gap", at=at).stderr

    lost.start()
    wait_until(
        lambda: get_data(cluster, f"/nodes/{lost.name}", at)["status"] == "maintenance", 60, "the node", poll_s=0.5
    )
    assert list_alerts(cluster, at)
    assert cluster.cli(at, "node", "activate", lost.name).returncode == 0
    wait_until(lambda: not list_alerts(cluster, at), 30, "the end of the alert")
    assert machines.commands == [lost.name]


@pytest.mark.soak
def test_a_new_leader_requests_no_second_reboot_and_restores_the_maintenance(start, machines):
    cluster = start(3)
    chief, (target, other) = leader(cluster), followers(cluster)
    assert cluster.cli(1, "node", "maintenance", target.name).returncode == 0
    machines.delay_s = 30.0
    assert reboot(cluster, target.name, "--detach").returncode == 0
    wait_for(cluster, message="the machine accepted the reboot request, but has not gone down")
    assert "is in progress" in reboot(cluster, other.name).stderr
    chief.kill9()
    time.sleep(5)
    chief.start()
    wait_for(cluster, other.number, status="completed")
    time.sleep(40)
    node = get_data(cluster, f"/nodes/{target.name}")
    assert (machines.commands, node["maintenance"], node["draining"]) == ([target.name], True, False)


@pytest.mark.soak
def test_a_cancel_waits_for_the_machine_and_a_daemon_restart_is_not_a_reboot(start, machines):
    cluster = start(3)
    at, (target, other) = leader(cluster).number, followers(cluster)
    machines.delay_s = 30.0
    assert reboot(cluster, target.name, other.name, "--detach", at=at).returncode == 0
    wait_for(cluster, at, message="the machine accepted the reboot request, but has not gone down")
    assert "ends when" in reboot(cluster, "--cancel", at=at).stdout
    ended = reboot(cluster, "--status", "-o", "json", at=at)
    run = json.loads(ended.stdout)["reboot"]
    assert (ended.returncode, run["status"], run["rebooted"]) == (1, "cancelled", [target.name])
    assert list_inactive(cluster, at) == []

    machines.delay_s = 1000.0
    assert reboot(cluster, other.name, "--detach", at=at).returncode == 0
    wait_for(cluster, at, message="the machine accepted the reboot request, but has not gone down")
    other.sigterm()
    other.start()
    time.sleep(20)
    assert get_data(cluster, "/cluster/reboot", at)["reboot"]["stage"] == "rebooting"


@pytest.mark.soak
def test_an_unreplicated_database_is_back_before_the_next_machine_reboots(start, machines):
    cluster = start(3)
    home = deploy_database(cluster)
    at, other = leader(cluster).number, next(node for node in followers(cluster) if node is not home)
    assert "app db would stop" in reboot(cluster, home.name, at=at).stderr
    assert reboot(cluster, home.name, other.name, "--accept-gap", "--detach", at=at).returncode == 0
    wait_for(cluster, other.number, node_id=other.name)
    assert len(home.engine.list_running()) == 1
    wait_for(cluster, home.number, status="completed")


@pytest.mark.soak
def test_a_pending_reboot_request_of_an_ended_run_blocks_other_machines(start, machines):
    cluster = start(3)
    at, (slow, other) = leader(cluster).number, followers(cluster)
    machines.delay_s = 1000.0
    assert "has not gone down" in reboot(cluster, slow.name, "--timeout", "10", at=at).stderr
    refused = reboot(cluster, other.name, "--detach", at=at)
    assert (refused.returncode, machines.commands) == (7, [slow.name])
    assert f"node {slow.name} was asked to reboot" in refused.stderr
    assert reboot(cluster, slow.name, other.name, "--dry-run", at=at).returncode == 0
