"""Tests which containers the usage history records."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from runtime.engine.base import ContainerUsage
from runtime.usage_history.sampler import UsageSampler
from runtime.usage_history.store import SLOT_S
from runtime.usage_history.usage import UsageQuery
from tests.api.conftest import Client, World


async def test_a_container_that_outlives_its_tenant_is_left_out_of_the_next_ones_history(tmp_path: Path) -> None:
    world = World()
    await world.found()
    admin = Client(world, await world.login())
    await admin.send("POST", "/tenants", {"name": "old", "namespaces": ["shop"]})
    (task,) = await world.deploy("zebra", namespace="shop", replicas=1)
    engine: Any = SimpleNamespace(usage=AsyncMock(return_value=ContainerUsage(cpu_s=1.0, memory_bytes=1)))
    running: Any = {task: SimpleNamespace(engine_id="a", started_at_s=0.0)}
    now_s = 1000.0 * SLOT_S
    sampler = UsageSampler(
        "node-1", world.fsm, engine, lambda: running, folder=tmp_path, local=False, now_s=lambda: now_s
    )

    async def sample_names() -> list[str]:
        nonlocal now_s
        now_s += SLOT_S
        await sampler.sample()
        query = UsageQuery(by="app", since_s=now_s - SLOT_S, until_s=now_s - 1, step_s=SLOT_S)
        return [each.app for each in await sampler.read(query)]

    await sampler.sample()
    assert await sample_names() == ["shop/zebra"]
    assert (await admin.send("DELETE", "/tenants/old?cascade=true"))[0] == 200
    assert (await admin.send("POST", "/tenants", {"name": "new", "namespaces": ["shop"]}))[0] == 201
    assert task in world.fsm.state.tasks
    assert await sample_names() == []
