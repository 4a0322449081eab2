"""Tests a cluster's availability and alerts under slow disks, broken links and quorum loss."""

import itertools
import json
import random
import time

import pytest

from hivemind.alerting.senders import NotificationSender
from hivemind.peer import client as peer_client
from runtime.peers.errors import PeerUnreachable
from tests.support.apps import containers, deploy
from tests.support.leaders import followers, leader, status, wait_all_voting
from tests.support.simulated.cluster import current_node
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WEB = {"name": "web", "image": "web", "command": ["sleep", "6000"], "replicas": 3}
_NUMBERS = itertools.count()


def read_data(cluster, number, path):
    with cluster.client(number, timeout_s=30) as client:
        response = client.get(f"/api{path}")
    assert response.status_code == 200, response.text
    return response.json()["data"]


def read_alerts(cluster, number):
    return {alert["id"]: alert["message"] for alert in read_data(cluster, number, "/alerts")["alerts"]}


def send_write(cluster, number):
    with cluster.client(number, timeout_s=60) as client:
        return client.post("/api/deploy", json={"name": f"idle-{next(_NUMBERS)}", "image": "idle", "replicas": 0})


def wait_healthy(cluster, timeout_s=90):
    def is_healthy():
        return read_data(cluster, 1, "/health")["status"] == "healthy" and not read_alerts(cluster, 1)

    wait_until(is_healthy, timeout_s, "the cluster is healthy", poll_s=3)


@pytest.fixture
def notices(monkeypatch):
    """What the receivers get: ``+id`` for a new alert, and ``-id`` for its end."""
    sent = []

    async def send(self, receiver, notice):
        sent.extend([*(f"+{each.id}" for each in notice.begun), *(f"-{each.id}" for each in notice.ended)])
        return ""

    monkeypatch.setattr(NotificationSender, "send", send)
    return sent


def add_receiver(cluster):
    with cluster.client(1) as client:
        response = client.post("/api/alert-receivers", json={"name": "ops", "webhook": {"url": "http://127.0.0.1:9/"}})
    assert response.status_code == 201, response.text


@pytest.mark.parametrize("fsync_s", [0.5, pytest.param(2.0, marks=pytest.mark.soak)])
def test_slow_disks_raise_an_alert_and_still_allow_elections(simulate, fsync_s):
    cluster = simulate(seed=1)
    wait_all_voting(cluster)
    faults, old, (one, other) = Faults(cluster), leader(cluster), followers(cluster)
    for node in cluster.nodes:
        faults.slow_fsync(node.number, fsync_s)
    assert send_write(cluster, one.number).status_code == 201
    time.sleep(50)
    assert set(read_alerts(cluster, 1)) == {f"disk-slow.{node.name}" for node in cluster.nodes}
    assert read_data(cluster, 1, "/health")["status"] == "degraded"

    faults.kill_daemon(old.number)
    wait_until(lambda: send_write(cluster, other.number).status_code == 201, 30, "a write succeeds")
    faults.heal_all()
    wait_all_voting(cluster)
    wait_healthy(cluster)


def test_a_disk_that_is_slow_at_times_raises_no_alert(simulate):
    cluster = simulate(nodes=1, seed=1)
    faults = Faults(cluster)
    for _ in range(3):
        fault = faults.slow_fsync(1, 1.0)
        assert send_write(cluster, 1).status_code == 201
        time.sleep(20)
        assert not read_alerts(cluster, 1)
        fault.heal()
        time.sleep(4)


@pytest.mark.parametrize("victim", ["voter", pytest.param("learner", marks=pytest.mark.soak)])
def test_a_node_that_is_cut_off_from_the_leader_serves_and_the_leadership_moves_once(simulate, victim):
    cluster = simulate(nodes=3 if victim == "voter" else 4, seed=1)
    wait_until(lambda: len(status(cluster, 1)["voters"]) == 3, 60, "three nodes vote")
    faults, old, voters = Faults(cluster), leader(cluster), status(cluster, 1)["voters"]
    cut = next(node for node in followers(cluster) if (node.name in voters) == (victim == "voter"))
    term = status(cluster, old.number)["term"]
    fault = faults.partition([old.number], [cut.number], one_way=True)
    time.sleep(9)
    deploy(cluster, cut.number, WEB | {"replicas": len(cluster.nodes)})
    assert cut.name in {each["node_id"] for each in containers(cluster, cut.number, "web")}
    assert leader(cluster) is old, "the write was relayed"

    time.sleep(70)
    assert leader(cluster) not in (old, cut)
    assert status(cluster, cut.number)["term"] == term + 1
    ((name, message),) = read_alerts(cluster, cut.number).items()
    assert (name, old.name in message, cut.name in message) == ("link-broken", True, True)
    assert read_data(cluster, 1, "/health")["status"] == "degraded"
    fault.heal()
    wait_healthy(cluster, 15)


def test_a_node_reachable_only_by_gossip_keeps_its_containers_and_gets_no_new_ones(simulate, monkeypatch):
    cluster = simulate(seed=1)
    wait_all_voting(cluster)
    deploy(cluster, 1, WEB | {"name": "old"})
    first, (cut, _) = leader(cluster), followers(cluster)
    kept = {each["id"] for each in containers(cluster, first.number, "old")}
    connect = peer_client.connect_tcp

    async def refuse_tcp(node_id, address):
        if cut.name in (node_id, current_node.get().name):
            raise PeerUnreachable(node_id, "a firewall refuses the connection")
        return await connect(node_id, address)

    with monkeypatch.context() as patch:
        patch.setattr(peer_client, "connect_tcp", refuse_tcp)
        links = [link for node in cluster.nodes for link in itertools.permutations([node.address, cut.address])]
        cluster.loop.call(cluster.network.break_connections, [link for link in links if link[0] != link[1]])
        # One of its replicas is assigned before the leader notices the fault.
        deploy(cluster, first.number, WEB | {"name": "early"})
        deploy(cluster, first.number, WEB)
        time.sleep(70)
        for app in ("early", "web"):
            assert cut.name not in {each["node_id"] for each in containers(cluster, first.number, app)}
        old = containers(cluster, first.number, "old")
        assert {each["id"] for each in old} == kept
        assert [each["status"] for each in old if each["node_id"] == cut.name] == ["unknown"]
        assert first.name in read_alerts(cluster, first.number)[f"node-unreachable.{cut.name}"]
        assert read_data(cluster, first.number, f"/nodes/{cut.name}")["status"] == "unreachable"
    wait_healthy(cluster, 15)
    assert read_data(cluster, 1, f"/nodes/{cut.name}")["status"] == "ready"


@pytest.mark.parametrize("nodes", [2, pytest.param(3, marks=pytest.mark.soak), pytest.param(5, marks=pytest.mark.soak)])
def test_surviving_nodes_report_a_lost_quorum_and_notify_once(simulate, notices, nodes):
    cluster = simulate(nodes=nodes, seed=1)
    if nodes > 2:
        wait_all_voting(cluster)
    add_receiver(cluster)
    deploy(cluster, nodes, WEB | {"replicas": nodes})
    faults, dead = Faults(cluster), cluster.nodes[: (nodes + 1) // 2]
    for node in dead:
        faults.power_off(node.number)
    time.sleep(60)

    assert notices == ["+quorum-lost"]
    message = read_alerts(cluster, nodes)["quorum-lost"]
    assert all(node.name in message for node in dead)
    assert "hivemind admin recover" in message
    assert read_data(cluster, nodes, "/alerts/quorum-lost")["severity"] == "critical"
    assert message in " ".join(cluster.cli(nodes, "status").stderr.split())
    assert "quorum-lost" in cluster.cli(nodes, "alert", "ls").stdout
    with cluster.client(nodes) as client:
        assert "quorum-lost" in client.post("/api/graphql", json={"query": "{ alerts { id } }"}).text
    refused = send_write(cluster, nodes)
    assert (refused.status_code, message in refused.json()["error"]["message"]) == (503, True)
    unknown = {each["node_id"] for each in containers(cluster, nodes, "web") if each["status"] == "unknown"}
    assert unknown == {node.name for node in dead}

    faults.heal_all()
    wait_until(lambda: "-quorum-lost" in notices, 30, "the end is sent")
    assert "quorum-lost" not in read_alerts(cluster, nodes)


def test_a_planned_restart_of_the_only_voter_is_reported_only_if_it_does_not_return(simulate, notices):
    cluster = simulate(nodes=2, seed=1)
    add_receiver(cluster)
    cluster.node(1).sigterm()
    time.sleep(55)
    assert (notices, read_alerts(cluster, 2)) == ([], {})
    time.sleep(35)
    assert notices == ["+quorum-lost"]


def draw_faults(cluster, rng):
    """Break links and slow disks down, so that some voter keeps two-way links to a majority."""
    faults, numbers = Faults(cluster), [node.number for node in cluster.nodes]
    hub, *spokes = rng.sample(numbers, len(numbers) // 2 + 1)
    links = [link for link in itertools.permutations(numbers, 2) if not (hub in link and {*link} & {*spokes})]
    for source, target in rng.sample(links, rng.randint(1, len(links) // 2 + 1)):
        faults.partition([source], [target], one_way=True)
    for number in numbers:
        if fsync_s := rng.choice([0.0, 0.0, 0.5, 2.0]):
            faults.slow_fsync(number, fsync_s)
    return faults, [hub, *spokes]


@pytest.mark.parametrize(
    ("nodes", "seed"),
    [(3, 0), *(pytest.param(nodes, seed, marks=pytest.mark.soak) for nodes in (3, 5) for seed in range(1, 21))],
)
def test_persistent_faults_lose_no_write_and_never_look_healthy(simulate, nodes, seed):
    cluster = simulate(nodes=nodes, seed=seed)
    wait_all_voting(cluster)
    faults, majority = draw_faults(cluster, random.Random(seed))
    acknowledged = set()

    def writes(number):
        if (response := send_write(cluster, number)).status_code == 201:
            acknowledged.add(json.loads(response.request.content)["name"])
        return response.status_code == 201

    for number in majority:
        wait_until(lambda number=number: writes(number), 120, f"node {number} accepts a write", poll_s=1)
    time.sleep(45)
    assert "healthy" not in {read_data(cluster, node.number, "/health")["status"] for node in cluster.nodes}
    faults.heal_all()
    wait_all_voting(cluster)
    wait_healthy(cluster)
    assert acknowledged <= {app["name"] for app in read_data(cluster, 1, "/apps")["apps"]}
