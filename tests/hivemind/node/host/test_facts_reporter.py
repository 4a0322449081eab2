"""Tests the reported node facts for an engine without memory limits and for a resized machine."""

from types import SimpleNamespace

import psutil
import pytest
import trio
from msgspec.structs import replace
from trio.testing import wait_all_tasks_blocked

from consensus.log.feature_levels import LEVEL
from consensus.model.node import ConditionKind, NodeFacts
from hivemind.config import DaemonConfig
from hivemind.machine import doctor
from hivemind.node.host import facts_reporter
from hivemind.node.host.facts_reporter import POLL_S, FactsReporter
from runtime.engine.docker.engine import DockerEngine
from runtime.node.conditions import NodeConditions
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import LocalCluster


@pytest.mark.parametrize("limits_memory", [True, False])
async def test_a_missing_memory_controller_is_shown(limits_memory, tmp_path, monkeypatch):
    engine, cluster, conditions = FakeEngine(), LocalCluster(), NodeConditions()
    info, facts = (
        replace(await engine.info(), limits_memory=limits_memory),
        NodeFacts(address="a", api_port=1, peer_port=2),
    )

    async def read_info(*_):
        return info

    monkeypatch.setattr(engine, "info", read_info)
    parts = {"facts": facts, "gather": lambda _: facts, "conditions": conditions, "data_dir": tmp_path}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(FactsReporter("n1", "b", cluster.fsm, cluster, engine, **parts).run)
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert conditions.has(ConditionKind.NO_MEMORY_LIMITS) is not limits_memory

    for method in ("ping", "info"):
        monkeypatch.setattr(DockerEngine, method, read_info)
    found, _ = await doctor._check_engine(
        DaemonConfig(data_dir=tmp_path, advertise="127.0.0.1", docker_host=f"unix://{tmp_path}/none")
    )
    assert ("cgroup_enable=memory" in str(found)) is not limits_memory


@pytest.mark.parametrize("fact", ["cpu_count", "virtual_memory", "disk_usage", "emulated_architectures"])
async def test_facts_are_gathered_again_after_the_machine_changes(fact, tmp_path, monkeypatch, nursery, autojump_clock):
    facts, gathered, size = NodeFacts(address="a", api_port=1, peer_port=2), [], SimpleNamespace(total=100)
    owner, read = {
        "cpu_count": (psutil, lambda: size.total // 100),
        "emulated_architectures": (facts_reporter, lambda: ["arm64"] * (size.total // 200)),
    }.get(fact, (psutil, lambda *_: size))
    monkeypatch.setattr(owner, fact, read)
    nodes = {"n1": SimpleNamespace(boot_id="b", facts=facts, machine="")}
    fsm = SimpleNamespace(watch=SimpleNamespace(index=1), state=SimpleNamespace(nodes=nodes, feature_level=LEVEL))
    parts = {"gather": lambda _: gathered.append(size.total) or facts, "conditions": NodeConditions()}
    nursery.start_soon(FactsReporter("n1", "b", fsm, None, FakeEngine(), facts=facts, data_dir=tmp_path, **parts).run)
    for total in (100, 102, 200):
        size.total = total
        await trio.sleep(2.5 * POLL_S)
    assert gathered == [100, 200]
