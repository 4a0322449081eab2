"""Tests clusters whose clocks are wrong by hours or years, and are then corrected."""

import random
import time

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from consensus import clock
from consensus.clock import SETTLED_S
from consensus.queries.backups.stack_backups import has_backup
from consensus.queries.future_timestamps import find_future_timestamps
from hivemind.peer.current_identity import CurrentTlsIdentity
from hivemind.peer.identity import Identity
from hivemind.recovery import offline
from tests.sim.cluster.test_disaster_recovery import Site
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
HOURS_S, YEAR_S = 5 * 3600.0, 365 * 86400.0
DAY_S = 86400.0
SOAK = pytest.mark.soak


def restart(cluster):
    cluster.node(1).start()
    cluster.wait_ready([1])


def read_state(cluster):
    assert cluster.node(1).sigterm() == 0
    return offline.replay(cluster.node(1).data_dir / "raft").state


@pytest.mark.parametrize(
    ("error_s", "duration_s", "has_order"),
    [
        (YEAR_S, 8, True),
        (HOURS_S, 8, False),
        pytest.param(-YEAR_S, 8, True, marks=SOAK),
        pytest.param(-HOURS_S, 8, False, marks=SOAK),
        pytest.param(-HOURS_S, SETTLED_S + 60, False, marks=SOAK),
        *(pytest.param(each, SETTLED_S + 60, True, marks=SOAK) for each in (HOURS_S, YEAR_S, -YEAR_S)),
    ],
)
def test_disaster_recovery_restores_the_last_state(simulate, tmp_path, error_s, duration_s, has_order):
    """Without `has_order`, the repository is as version 0.6.0 has left it."""
    cluster = simulate(nodes=1, seed=1)
    site = Site(cluster, tmp_path)
    site.deploy("gone")
    cluster.node(1).sigterm()
    fault = Faults(cluster).shift_clock(1, error_s)
    restart(cluster)
    time.sleep(duration_s)
    site.deploy("early")
    site.run("backup", "run")
    cluster.node(1).sigterm()
    fault.heal()
    restart(cluster)
    time.sleep(duration_s)

    site.run("stack", "rm", "gone", "--volumes")
    site.deploy("shop")
    site.write("new")
    site.run("backup", "run")
    site.run("backup", "run")
    site.run("cluster", "correct-timestamps")
    state = read_state(cluster)
    assert [has_backup(state, volume) for volume in state.volumes.values()] == [True, True]
    assert find_future_timestamps(state, time.time()) == []
    identity = Identity.load(cluster.node(1).data_dir)
    assert identity.valid_from_s < time.time()
    assert not identity.expired(time.time())

    cluster.loop.call(cluster.node(1).engine.kill_all)
    if not has_order:
        (order,) = tmp_path.glob("repository/**/state/order")
        order.unlink()
    assert "in the future" not in site.restore()
    assert sorted(site.starts) == [("early 1", ["new"]), ("shop 1", ["new"])]


def test_a_fast_clock_at_boot_expires_nothing(simulate, tmp_path):
    cluster = simulate(nodes=1, seed=1)
    site = Site(cluster, tmp_path)
    site.deploy("shop")
    site.write("first")
    site.run("backup", "run")
    site.write("second")
    site.run("backup", "restore", "shop", "--yes")
    before = read_state(cluster)
    assert [copy.expires for copy in before.kept_copies.values()] == [True]

    Faults(cluster).shift_clock(1, YEAR_S)
    restart(cluster)
    time.sleep(40)
    during = read_state(cluster)
    assert (during.kept_copies.keys(), during.restores) == (before.kept_copies.keys(), before.restores)

    # The clock is accepted, but only the time in which the daemon runs counts towards the retention.
    restart(cluster)
    time.sleep(SETTLED_S + 20)
    assert list_kept(site) != []


def list_kept(site):
    return site.run("volume", "kept", "ls", "-n", "shop", "-q").split()


def make_undo_copy(site):
    site.write(f"file-{time.time()}")
    site.run("backup", "run")
    site.run("backup", "restore", "shop", "--yes")


def create_key(cluster, name):
    with cluster.client(1) as client:
        client.post("/api/auth/api-keys", json={"name": name, "expires_in": "7d"}).raise_for_status()


def read_keys(cluster):
    with cluster.client(1) as client:
        keys = client.get("/api/auth/api-keys").raise_for_status().json()["data"]["api_keys"]
    return {each["name"]: (each["created_at"], each["expires_at"]) for each in keys}


@pytest.fixture
def settled_s(monkeypatch):
    """Shorten the time after which a jump is accepted."""
    monkeypatch.setattr(clock, "SETTLED_S", 30.0)
    return 45.0


def open_old_site(cluster, folder, settled_s):
    """Return a site whose cluster is a month old, with an undo copy and an API key."""
    for node in cluster.nodes:
        Faults(cluster).shift_clock(node.number, 30 * DAY_S)
    time.sleep(settled_s)
    site = Site(cluster, folder)
    site.deploy("shop")
    make_undo_copy(site)
    create_key(cluster, "before")
    return site


@pytest.mark.parametrize(
    ("days", "is_brief"),
    [(-10, False), *(pytest.param(*each, marks=SOAK) for each in ((-10, True), (10, True), (10, False)))],
)
def test_clocks_that_are_all_wrong_for_a_while_destroy_nothing(simulate, tmp_path, settled_s, days, is_brief):
    cluster = simulate(nodes=2, seed=1)
    site = open_old_site(cluster, tmp_path, settled_s)
    keys, first = read_keys(cluster), list_kept(site)
    faults = [Faults(cluster).shift_clock(number, days * DAY_S) for number in (1, 2)]
    time.sleep(10 if is_brief else settled_s)
    assert ("future-timestamps" in site.list_alerts()) == (days < 0 and not is_brief)
    make_undo_copy(site)
    kept = list_kept(site)
    assert set(first) < set(kept)
    for fault in faults:
        fault.heal()
    time.sleep(settled_s)
    assert (list_kept(site), read_keys(cluster)) == (kept, keys)
    assert ("future-timestamps" in site.list_alerts()) == (days > 0 and not is_brief)

    site.run("cluster", "correct-timestamps")
    site.run("admin", "config", "set", "volumes.undo_s", "60")
    wait_until(lambda: not list_kept(site), 120, "the expiry", poll_s=5)


def test_only_an_admin_can_correct_timestamps(simulate, tmp_path, settled_s):
    cluster = simulate(nodes=1, seed=1)
    site = Site(cluster, tmp_path)
    create_key(cluster, "right")
    fault = Faults(cluster).shift_clock(1, 10 * DAY_S)
    time.sleep(settled_s)
    create_key(cluster, "ahead")
    keys = read_keys(cluster)
    fault.heal()
    assert "clock is wrong" in site.run("cluster", "correct-timestamps", status=7)
    time.sleep(settled_s)
    assert read_keys(cluster) == keys
    assert any("`hivemind cluster correct-timestamps`" in each["message"] for each in site.get("alerts"))

    site.run("cluster", "correct-timestamps")
    after = read_keys(cluster)
    assert after["right"] == keys["right"]
    assert keys["right"][1] < after["ahead"][1] < keys["ahead"][0]
    wait_until(lambda: "future-timestamps" not in site.list_alerts(), 70, "the end of the alert", poll_s=5)


@SOAK
def test_a_restart_does_not_make_a_node_with_a_wrong_clock_trusted(simulate, tmp_path, settled_s):
    cluster = simulate(nodes=2, seed=1)
    site = open_old_site(cluster, tmp_path, settled_s)
    Faults(cluster).shift_clock(2, 10 * DAY_S)
    for number in (1, 2, 1):
        time.sleep(settled_s)
        cluster.node(number).sigterm()
        time.sleep(10)
        cluster.node(number).start()
        cluster.wait_ready([number])
        time.sleep(20)
        wrong = [each["resource"] for each in site.get("alerts") if each["kind"] == "clock-wrong"]
        assert (wrong, len(list_kept(site))) == ([f"node/{cluster.node(2).name}"], 1)


@SOAK
@pytest.mark.parametrize("seed", range(6))
def test_random_clock_changes_destroy_no_data(simulate, tmp_path, settled_s, seed):
    rng, numbers = random.Random(seed), range(1, seed % 3 + 2)
    cluster = simulate(nodes=len(numbers), seed=seed)
    site = open_old_site(cluster, tmp_path, settled_s)
    before = list_kept(site), read_keys(cluster)
    for _ in range(4):
        error_s = rng.choice([-1, 1]) * rng.choice([HOURS_S, 10 * DAY_S])
        faults = [Faults(cluster).shift_clock(each, error_s) for each in rng.sample(numbers, rng.choice(numbers))]
        for number in rng.sample(numbers, rng.choice(numbers) - rng.randint(0, 1)):
            rng.choice([cluster.node(number).sigterm, cluster.node(number).kill9])()
            cluster.node(number).start()
            cluster.wait_ready([number])
        time.sleep(rng.choice([10, settled_s]))
        for fault in faults:
            fault.heal()
    time.sleep(2 * settled_s)
    assert (list_kept(site), read_keys(cluster)) == before
    assert "clock-wrong" not in site.list_alerts()


def test_a_node_joins_a_cluster_that_was_bootstrapped_with_a_clock_that_was_ahead(tmp_path):
    cluster = SimulatedCluster(data_dir=tmp_path, nodes=1, seed=1)
    cluster.open()
    try:
        fault = Faults(cluster).shift_clock(1, 9 * 3600)
        cluster.form()
        cluster.node(1).sigterm()
        fault.heal()
        restart(cluster)
        node = cluster.make_newcomer("--join", cluster.node(1).address, "--token", cluster.join_token())
        cluster.nodes.append(node)
        node.number = 2
        node.start()
        cluster.wait_ready([1, 2])
    finally:
        cluster.stop()


@pytest.mark.parametrize("error_s", [YEAR_S, -30 * YEAR_S])
def test_a_cluster_that_was_bootstrapped_with_a_wrong_clock_accepts_its_own_certificate(tmp_path, error_s):
    cluster = SimulatedCluster(data_dir=tmp_path, nodes=1, seed=1)
    cluster.open()
    try:
        fault = Faults(cluster).shift_clock(1, error_s)
        cluster.form()
        cluster.node(1).sigterm()
        fault.heal()
        # As if the wrong time had not been recorded, which only delays the correction.
        (cluster.node(1).data_dir / "last-time.json").unlink()
        restart(cluster)
        time.sleep(15)
        identity = Identity.load(cluster.node(1).data_dir)
        name = CurrentTlsIdentity(identity).check_peer_certificate(identity.certificate.public_bytes(Encoding.DER))
        assert name.node_id == cluster.node(1).name
    finally:
        cluster.stop()
