"""Tests cleanup of containers that a machine's former nodes left on its engine."""

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from consensus.commands import AddNode, RemoveNode
from runtime import labels
from runtime.engine.base import ContainerSpec, ContainerState
from runtime.node.former_node_cleanup import RETRY_S, FormerNodeCleaner
from runtime.volumes.layers.site_files import SiteFilesNotSaved
from tests.runtime.fake_engine import FakeEngine
from tests.runtime.local_cluster import CLUSTER, FACTS, NODE, LocalCluster


@pytest.fixture
async def cluster() -> LocalCluster:
    cluster = LocalCluster()
    await cluster.add_node()
    await cluster.do(AddNode(node_id="member", facts=replace(FACTS, address="127.0.0.2")))
    return cluster


async def _engine(*owners: tuple[str, str]) -> FakeEngine:
    """An engine with a running container of each cluster and node."""
    engine = FakeEngine()
    for owner in owners:
        name = "-".join(owner)
        await engine.start(
            await engine.create(ContainerSpec(name=name, image="db", labels=labels.make_node_ownership_labels(*owner)))
        )
    return engine


async def _save_nothing(container: ContainerState) -> None:
    pass


def _list_container_names(engine: FakeEngine) -> set[str]:
    return {container.name for container in engine.containers.values()}


async def test_containers_of_a_former_member_are_removed(
    cluster: LocalCluster, autojump_clock: trio.testing.MockClock
) -> None:
    engine = await _engine((CLUSTER, "gone"), (CLUSTER, NODE), (CLUSTER, "member"), ("another", "gone"))
    former = FormerNodeCleaner(NODE, CLUSTER, cluster.fsm, engine, cluster.caught_up, _save_nothing)
    cluster.caught_up_now = trio.Event()
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(former.run)
            await trio.testing.wait_all_tasks_blocked()
            assert len(engine.containers) == 4, "the state may be old"
            engine.down = True
            cluster.caught_up_now.set()
            await trio.sleep(RETRY_S / 2)
            engine.down = False
            await trio.sleep(RETRY_S)
            assert _list_container_names(engine) == {f"{CLUSTER}-{NODE}", f"{CLUSTER}-member", "another-gone"}

            # It may come back until it is removed from the cluster.
            await cluster.do(RemoveNode("member", force=True))
    assert _list_container_names(engine) == {f"{CLUSTER}-{NODE}", "another-gone"}


async def test_a_container_stays_until_its_files_are_saved(
    cluster: LocalCluster, autojump_clock: trio.testing.MockClock
) -> None:
    engine, problems = await _engine((CLUSTER, "gone")), ["no space left"]

    async def save_files(container: ContainerState) -> None:
        assert container.engine_id in engine.containers
        if problems:
            raise SiteFilesNotSaved(problems.pop())

    with trio.fail_after(60):
        await FormerNodeCleaner(NODE, CLUSTER, cluster.fsm, engine, cluster.caught_up, save_files).run()
    assert (problems, engine.containers, trio.current_time() >= RETRY_S) == ([], {}, True)
