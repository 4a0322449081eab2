"""Tests the bridge probe while the engine replaces a bridge left by an earlier cluster."""

import itertools
import os
import shlex
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from runtime.network.nft import bridge_probe, traffic_log
from runtime.network.nft_driver import NftablesController, NftablesControllerConfig
from tests.runtime.network.nft.overlay_state import overlay_cluster
from tests.runtime.network.nft.test_bridge_filter import run_in_own_network
from tests.runtime.network.nft.test_bridge_probe import sh
from tests.runtime.network.nft.test_driver import idle_mesh
from tests.runtime.network.nft.test_large_rulesets import needs_kernel

ADD, DELETE = "ip link add name br0 type bridge; ip link set dev br0 up", "ip link delete dev br0"
STEPS = ("load_module", "_read_mtu", "_request", "_apply", "_send_until_control")


def disturb_step(number, script):
    """Runs `script` before step `number` of the first check of a bridge. Returns False if it has fewer steps."""
    steps, conditions = itertools.count(), Mock()

    def disturbed(work):
        def step(*arguments):
            if next(steps) == number:
                # Some steps run in a namespace of the probe.
                sh(f"nsenter --target {os.getpid()} --net sh -ec {shlex.quote(script)}")
            return work(*arguments)

        return step

    async def check():
        rules = NftablesController(
            node_id="n1",
            fsm=overlay_cluster().fsm,
            mesh=idle_mesh(),
            bridge="br0",
            caught_up=trio.lowlevel.checkpoint,
            conditions=conditions,
            config=NftablesControllerConfig(table_check_s=0.01),
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rules.run)
            while not conditions.method_calls:
                if rules.problem == "there is no bridge br0 yet":
                    sh(f"ip link show dev br0 || {{ {ADD}; }}")
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    sh(ADD)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(traffic_log, "follow", AsyncMock())
        # A probe that waits for its packets on a bridge that is gone would outlast the test.
        patch.setattr(bridge_probe, "_TIMEOUT_S", 3600.0)
        for name in STEPS:
            patch.setattr(bridge_probe, name, disturbed(getattr(bridge_probe, name)))
        trio.run(check)
    assert not conditions.set.called, (number, conditions.set.call_args)
    assert sh("cat /sys/class/net/br0/bridge/nf_call_iptables") == "1\n", f"{number}: the old bridge's proof counted"
    assert "hmprobe" not in sh("ip link; nft list tables")
    sh(DELETE)
    return next(steps) > number


def disturb_each_step(script):
    # Rules then apply only on a bridge whose own switch the driver has set.
    sh("echo 0 > /proc/sys/net/bridge/bridge-nf-call-iptables")
    count = next(number for number in itertools.count() if not disturb_step(number, script))
    assert count > len(STEPS)


@needs_kernel
@pytest.mark.parametrize("script", [DELETE, f"{DELETE}; {ADD}"], ids=["removed", "replaced"])
def test_isolation_status_depends_only_on_the_current_bridge(script):
    run_in_own_network(f"import {__name__} as test; test.disturb_each_step({script!r})", timeout_s=120)
