"""Tests that Memo returns a cached result only for the same source object."""

from typing import Any

from api.resources.identity_cache import SourceIdentityCache
from consensus.model.task import TaskState, TaskStatus


def test_a_new_source_is_recomputed_and_the_cache_is_bounded() -> None:
    memo: SourceIdentityCache[list[int], int] = SourceIdentityCache(most=2)
    one, other = [1], [1]
    assert memo.get("a", one, lambda: 1) == 1
    assert memo.get("a", one, lambda: 2) == 1
    assert memo.get("a", other, lambda: 3) == 3
    for key in "bcd":
        memo.get(key, one, lambda: 4)
    assert len(memo._made) == 2


def test_values_of_an_earlier_source_and_beyond_a_trim_are_dropped() -> None:
    memo: SourceIdentityCache[list[int], int] = SourceIdentityCache(one_source=True)
    one, other = [1], [1]
    memo.store("old", one, 1)
    for key in "abc":
        memo.store(key, other, 2)
    assert memo.find("old", one) is None
    memo.trim(2)
    assert [memo.find(key, other) for key in "abc"] == [None, 2, 2]


async def test_the_container_list_shows_each_change_of_status(admin: Any, world: Any) -> None:
    (task_id,) = await world.deploy("web", replicas=1, running=False)
    assert (await admin.get("/containers"))["containers"][0]["status"] == "pending"
    await world.run([task_id])
    assert (await admin.get("/containers"))["containers"][0]["status"] == "running"
    await world.report(task_id, TaskStatus(state=TaskState.FAILED, exit_code=1))
    assert (await admin.get("/containers"))["containers"][0]["exit_code"] == 1
    await world.deploy("api", replicas=1)
    assert [c["app"] for c in (await admin.get("/containers"))["containers"]] == ["api", "web"]
