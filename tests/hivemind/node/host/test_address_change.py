"""Tests which address changes of a machine restart its daemon."""

import os
from types import SimpleNamespace

import psutil
import pytest
import trio
from trio.testing import MockClock

from hivemind.config import ConfigError, DaemonConfig, load
from hivemind.node.host import address_change
from hivemind.node.host.address_change import AddressChangeWatcher
from hivemind.node.restart import DaemonRestarter
from hivemind.system.advertise_address import LOOPBACK

OLD, NEW, OTHER, FLOATING = "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.100"


@pytest.fixture
def run_steps(monkeypatch, tmp_path):
    """Return a function that plays steps of (seconds, addresses with the default first), and reports a restart."""
    present = []
    monkeypatch.setattr(address_change, "own_address", lambda _: next(iter(present), LOOPBACK))
    monkeypatch.setattr(
        address_change, "find_interface_with_address", lambda each: "eth0" if each in [*present, LOOPBACK] else None
    )

    async def run(steps, *, advertise=OLD, original=OLD, peer=OTHER, is_automatic=True, expired_for_s=0):
        config = DaemonConfig(data_dir=tmp_path, advertise=advertise, is_address_automatic=is_automatic)
        nodes = {k: SimpleNamespace(facts=SimpleNamespace(address=each)) for k, each in enumerate([advertise, peer])}
        fsm, restart = SimpleNamespace(state=SimpleNamespace(nodes=nodes, addresses={FLOATING})), trio.Event()
        present[:] = [advertise]
        corrected_s = trio.current_time() + expired_for_s
        watch = AddressChangeWatcher(config, fsm, original, restart.set, lambda _: trio.current_time() < corrected_s)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch.run)
            for seconds, addresses in steps:
                present[:] = addresses
                await trio.sleep(seconds)
            nursery.cancel_scope.cancel()
        return SimpleNamespace(restarts=restart.is_set(), advice=watch.explain_lost_address())

    return run


@pytest.mark.parametrize(
    ("steps", "restarts"),
    [
        pytest.param([(15, [NEW])], True, id="replaced"),
        pytest.param([(30, [NEW, OLD]), (15, [NEW])], True, id="replaced after an overlap"),
        pytest.param([(60, []), (15, [OLD])], False, id="absent"),
        pytest.param([(60, [NEW, OLD])], False, id="second address"),
        pytest.param([(9, [NEW]), (3, [OLD, NEW])] * 4, False, id="briefly absent beside a second address"),
        pytest.param([(60, []), (5, [NEW]), (15, [OLD, NEW])], False, id="the second address returns first"),
        pytest.param([(60, ["169.254.7.7"])], False, id="link-local"),
        pytest.param([(60, [FLOATING])], False, id="floating"),
    ],
)
async def test_only_a_permanent_address_change_restarts_the_daemon(run_steps, autojump_clock, steps, restarts):
    assert (await run_steps(steps)).restarts is restarts


async def test_the_restart_waits_while_a_wrong_clock_would_prevent_the_start(run_steps, autojump_clock):
    result = await run_steps([(60, [NEW])], expired_for_s=100)
    assert not result.restarts
    assert "Check its clock" in result.advice
    assert (await run_steps([(115, [NEW])], expired_for_s=100)).restarts


async def test_the_daemon_restarts_when_its_primary_address_returns(run_steps, autojump_clock):
    assert (await run_steps([(15, [OLD, NEW])], advertise=NEW)).restarts


@pytest.mark.parametrize("peer", [OTHER, LOOPBACK])
async def test_a_late_network_matters_only_with_members_on_other_machines(run_steps, autojump_clock, peer):
    assert (await run_steps([(15, [NEW])], advertise=LOOPBACK, original=LOOPBACK, peer=peer)).restarts is (
        peer == OTHER
    )


async def test_a_configured_address_is_kept_and_its_loss_explained(run_steps, autojump_clock):
    result = await run_steps([(60, [NEW])], is_automatic=False)
    assert not result.restarts
    assert f"no longer has the address {OLD}" in result.advice
    assert "`advertise`" in result.advice


@pytest.mark.parametrize("given", [{}, {"bind": "0.0.0.0"}, {"bind": OLD}, {"advertise": OLD}])
def test_an_address_is_automatic_unless_a_setting_names_it(tmp_path, given):
    assert load({"data_dir": str(tmp_path), **given}, {}).is_address_automatic is (OLD not in given.values())


def test_invalid_settings_prevent_the_restart(tmp_path):
    def read():
        raise ConfigError("a typo")

    restart = DaemonRestarter(DaemonConfig(data_dir=tmp_path, advertise=OLD), read)
    restart.request()
    assert not restart.requested.is_set()


def test_a_restarted_daemon_knows_its_original_address_and_reaps_children(tmp_path, monkeypatch):
    child = psutil.Process(os.posix_spawn("/bin/sh", ["sh", "-c", ":"], {}))
    monkeypatch.setattr(psutil.Process, "children", lambda _: [child])
    monkeypatch.setenv("_HIVEMIND_ORIGINAL_ADDRESS", OLD)
    config = DaemonConfig(data_dir=tmp_path, advertise=NEW)
    restart = DaemonRestarter(config, lambda: config)
    trio.run(restart.reap_inherited_children, clock=MockClock(autojump_threshold=0))
    assert (restart.original_address, child.is_running()) == (OLD, False)
