"""Tests when nftables rules are applied: after a daemon start, and after another program flushes them."""

import math
import subprocess
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from consensus import commands as c
from consensus.model.node import NodeStatus
from runtime.network.nft import traffic_log
from runtime.network.nft.abandoned_replicas import AbandonedReplicas
from runtime.network.nft.nft import Nft
from runtime.network.nft_driver import NftablesController, NftablesControllerConfig
from runtime.network.overlay import netlink_reader
from tests.runtime.network.nft.overlay_state import overlay_cluster, serve
from tests.runtime.network.nft.test_large_rulesets import apply_rules, needs_kernel


async def _sleep_forever(_: object) -> None:
    await trio.sleep_forever()


async def _run_here(work: Any, *arguments: Any, **options: Any) -> Any:
    """Threads that exist already are not in a test's network namespace, and a mock clock does not wait for them."""
    return work(*arguments)


class _Kernel:
    """Takes one change, and is then busy."""

    def __init__(self, chains: frozenset[tuple[str, str]]) -> None:
        self._chains = chains
        self.is_changed = trio.Event()

    async def chains(self) -> frozenset[tuple[str, str]]:
        return self._chains

    async def apply(self, commands: object) -> None:
        self.is_changed.set()
        await trio.sleep_forever()


def idle_mesh() -> Any:
    return SimpleNamespace(
        has_ipv6=False,
        proxied={},
        taken=frozenset(),
        proxied_changed=trio.sleep_forever,
        taken_changed=trio.sleep_forever,
    )


def _make_controller(
    kernel: Any, caught_up: trio.Event, *, feed: Any = None, drained: Any = None, **fields: Any
) -> NftablesController:
    feed = feed or overlay_cluster()
    serve(feed, "web", {"10.244.0.2": "n1"}, host_port=8080, **fields)
    return NftablesController(
        node_id="n1",
        fsm=feed.fsm,
        mesh=idle_mesh(),
        bridge="none",
        caught_up=caught_up.wait,
        drained=drained,
        nft=kernel,
        config=NftablesControllerConfig(longest_adoption_s=60.0),
    )


@pytest.mark.parametrize("has_leader", [True, False])
async def test_existing_rules_are_kept_until_the_raft_replica_catches_up(
    has_leader: bool, mock_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Those of an older state would close ports that were published since."""
    monkeypatch.setattr(traffic_log, "follow", _sleep_forever)
    monkeypatch.setattr(netlink_reader, "read_own_networks", lambda: ())
    kernel, caught_up = _Kernel(frozenset({("ip", "ports")})), trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_make_controller(kernel, caught_up).run)
        await wait_all_tasks_blocked()
        assert not kernel.is_changed.is_set()
        if has_leader:
            caught_up.set()
        else:
            mock_clock.jump(60.0)
        await kernel.is_changed.wait()
        nursery.cancel_scope.cancel()


async def test_initial_rules_are_applied_without_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traffic_log, "follow", _sleep_forever)
    monkeypatch.setattr(netlink_reader, "read_own_networks", lambda: ())
    kernel = _Kernel(frozenset())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_make_controller(kernel, trio.Event()).run)
        # By the steady clock, which counts only waiting. A driver that waits for the cluster does so for a minute.
        with trio.fail_after(5):
            await kernel.is_changed.wait()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("proxy_s", "cut_s"), [(0, 0), (1.5, 1.5), (math.inf, 5)])
@pytest.mark.parametrize("daemon", ["hung", "restarted"])
async def test_only_a_forgotten_replica_waits_for_the_proxy(daemon, proxy_s, cut_s, autojump_clock, monkeypatch):
    async def drained(task_id):
        asked.append(task_id)
        await trio.sleep(proxy_s)

    monkeypatch.setattr(traffic_log, "follow", _sleep_forever)
    monkeypatch.setattr(netlink_reader, "read_own_networks", lambda: ())
    monkeypatch.setattr(trio.to_thread, "run_sync", _run_here)
    feed, asked = overlay_cluster(), []
    kernel = SimpleNamespace(chains=AsyncMock(return_value=()), apply=AsyncMock())
    rules = _make_controller(kernel, trio.Event(), feed=feed, drained=drained, networks=["back"])
    monkeypatch.setattr(rules, "_check_tables", AsyncMock())
    monkeypatch.setattr(rules, "_configure_and_verify_bridge", AsyncMock(return_value=None))
    (here,), (elsewhere,) = feed.tasks("web"), serve(feed, "api", {"10.244.1.2": "n2"}, networks=["back"])
    serve(feed, "db", {"10.244.0.3": "n1"}, networks=["back"])

    async def wait_for_removal(address):
        while rules.enforced is None or address in rules._in_kernel.sets["isolated"].elements:
            await rules.wait_for_enforced_change()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(rules.run)
        if daemon == "hung":
            await rules.wait_for_enforced_change()
        began_s = trio.current_time()
        feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST))
        feed.accepted(c.SetNodeStatus("n2", NodeStatus.READY, NodeStatus.LOST))
        feed.accepted(c.RemoveTasks([here.id, elsewhere]))
        await wait_for_removal("10.244.1.2")
        assert trio.current_time() - began_s == pytest.approx(0, abs=0.1)
        await wait_for_removal("10.244.0.2")
        assert (asked, trio.current_time() - began_s) == ([here.id], pytest.approx(cut_s, abs=0.1))
        nursery.cancel_scope.cancel()


def test_a_forgotten_replica_is_removed_from_the_rules_when_its_address_is_reused():
    feed = overlay_cluster()
    (old,), forgotten = serve(feed, "web", {"10.244.0.2": "n1"}), AbandonedReplicas(feed.fsm, "n1")
    feed.accepted(c.SetNodeStatus("n1", NodeStatus.READY, NodeStatus.LOST), c.RemoveTasks([old]), c.DeleteApp("web"))
    feed.accepted(c.StartNode("n1", boot_id="c", facts=feed.state.nodes["n1"].facts))
    kept = forgotten.add_to_state(feed.state, {})
    assert kept.resolve_task_spec(kept.tasks[old]).name == "web"
    serve(feed, "other", {"10.244.0.2": "n1"})
    assert old not in forgotten.add_to_state(feed.state, {}).tasks


@needs_kernel
@pytest.mark.parametrize("elements", ["map ip hivemind isolated", "set ip hivemind internal"])
def test_flushed_elements_are_restored(elements: str, own_network: None, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_nft(verb: str) -> str:
        return subprocess.check_output(["nft", verb, elements], text=True)

    class Kernel(Nft):
        changes = 0

        async def apply(self, commands: Any) -> None:
            apply_rules(commands)
            self.changes += 1

    async def check() -> None:
        kernel = Kernel()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_make_controller(kernel, trio.Event(), networks=["back"], internal=True).run)
            await trio.sleep(10)
            assert "10.244.0.2" in run_nft("list")
            assert kernel.changes == 1, "a complete table was replaced"
            run_nft("flush")
            await trio.sleep(2.1)
            assert "10.244.0.2" in run_nft("list")
            nursery.cancel_scope.cancel()

    monkeypatch.setattr(traffic_log, "follow", _sleep_forever)
    monkeypatch.setattr(trio.to_thread, "run_sync", _run_here)
    trio.run(check, clock=MockClock(autojump_threshold=0))
