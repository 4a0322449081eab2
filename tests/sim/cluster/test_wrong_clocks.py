"""A single node boots with a clock that is wrong by hours or years, and the clock is then corrected."""

from __future__ import annotations

import time
from functools import partial

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from consensus.clock import SETTLED_S
from consensus.queries.future_times import list_future_s, make_rewind
from consensus.queries.stack_backups import has_backup
from consensus.store.timestamps import list_rows
from hivemind.peer.identity import Identity
from hivemind.peer.trust import Trust
from hivemind.recovery import offline
from tests.sim.cluster.test_disaster_recovery import Site
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.faults import Faults
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
HOURS_S, YEAR_S = 5 * 3600.0, 365 * 86400.0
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
    state = read_state(cluster)
    assert [has_backup(state, volume) for volume in state.volumes.values()] == [True, True]
    command = make_rewind(state, time.time(), 0.0)
    assert [table for table, row in list_rows(state) if list_future_s(row, command)] == []
    identity = Identity.load(cluster.node(1).data_dir)
    assert identity.valid_from_s < time.time()
    assert not identity.expired(time.time())

    cluster.loop.call(cluster.node(1).engine.kill_all)
    if not has_order:
        (order,) = tmp_path.glob("repository/**/state/order")
        order.unlink()
    assert "in the future" not in site.restore()
    assert sorted(site.starts) == [("early 1", ["new"]), ("shop 1", ["new"])]


def test_a_fast_clock_at_a_boot_expires_nothing(simulate, tmp_path):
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

    # A year has really passed.
    restart(cluster)
    list_kept = partial(site.run, "volume", "kept", "ls", "-n", "shop", "-q")
    assert list_kept() != ""
    time.sleep(SETTLED_S)
    wait_until(lambda: list_kept() == "", 60, "the expiry", poll_s=5)


@pytest.mark.parametrize("error_s", [YEAR_S, -30 * YEAR_S])
def test_a_cluster_that_was_founded_with_a_wrong_clock_accepts_its_own_certificate(tmp_path, error_s):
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
        name = Trust(identity).check_peer(identity.certificate.public_bytes(Encoding.DER))
        assert name.node_id == cluster.node(1).name
    finally:
        cluster.stop()
