"""Tests killing the leader with SIGKILL while clients write through the other nodes."""

from collections import Counter
from collections.abc import Callable
from functools import partial

import httpx2
import pytest
import trio

from tests.support.cluster import Cluster, Node
from tests.support.leaders import leader, wait_all_voting
from tests.support.ledger import Ledger, Writers, all_rows, check
from tests.support.metrics import longest_steps, measure_longest_share, metric
from tests.support.waiting import wait_until_async

WARM_UP_WRITES = 100
WRITES_AFTER = 200
RECOVERED_S = 30.0


async def kill_the_leader_under_load(cluster: Cluster, name: str) -> tuple[Ledger, float, Node]:
    """Returns the ledger, the pause in acknowledged writes in seconds, and the killed node."""
    in_thread = trio.to_thread.run_sync
    chief = await in_thread(leader, cluster)
    others = [node for node in cluster.nodes if node is not chief]
    writers = Writers(cluster, name)
    ledger = writers.ledger
    async with writers.running(others[0].number), writers.running(others[1].number):
        await wait_until_async(_has(ledger, WARM_UP_WRITES), RECOVERED_S, f"{WARM_UP_WRITES} writes")
        before = ledger.writes
        killed_s = trio.current_time()
        await in_thread(chief.kill9)
        await wait_until_async(
            _has(ledger, before + WRITES_AFTER), RECOVERED_S, f"{WRITES_AFTER} more writes; {ledger.problems[-5:]}"
        )
        pause_s = ledger.longest_pause_s(killed_s, trio.current_time())
    for node in others:
        await in_thread(_check_ledger, cluster, node.number, ledger)
    return ledger, pause_s, chief


def _has(ledger: Ledger, writes: int) -> Callable[[], object]:
    async def reached() -> bool:
        return ledger.writes >= writes

    return reached


def _check_ledger(cluster: Cluster, number: int, ledger: Ledger) -> None:
    with cluster.client(number, timeout_s=30) as client:
        check(ledger, client)


async def run_kill_rounds(cluster: Cluster, prefix: str, count: int, figure: Callable[[str], None]) -> None:
    in_thread = trio.to_thread.run_sync
    for number in range(count):
        ledger, pause_s, killed = await kill_the_leader_under_load(cluster, f"{prefix}{number}")
        steps = {node.number: longest_steps(cluster, node.number) for node in cluster.nodes if node is not killed}
        figure(
            f"leader killed, round {number + 1}: {ledger.writes} writes acknowledged, none lost or applied twice;"
            f" {len(ledger.unsure)} unsure; pause {pause_s:.2f} s"
        )
        for node_number, step in steps.items():
            figure(f"leader killed, round {number + 1}: longest step at node {node_number} since its start: {step}")
        await in_thread(killed.start)
        await in_thread(wait_all_voting, cluster)
        await in_thread(_check_ledger, cluster, killed.number, ledger)


@pytest.mark.parametrize(
    "count", [1, pytest.param(30, marks=[pytest.mark.soak, pytest.mark.timeout(3600)])], ids="{}-rounds".format
)
async def test_no_acknowledged_write_is_lost_or_applied_twice(
    three: Cluster, count: int, figure: Callable[[str], None]
) -> None:
    await run_kill_rounds(three, f"of-{count}-", count, figure)


@pytest.mark.soak
async def test_no_step_blocks_the_event_loop_long_under_writes(three: Cluster, figure: Callable[[str], None]) -> None:
    writers = Writers(three, "lag")
    async with writers.running(1), writers.running(2), writers.running(3):
        await wait_until_async(_has(writers.ledger, 5000), 600, "5,000 writes")
    await trio.to_thread.run_sync(partial(_check_ledger, three, 1, writers.ledger))
    for node in three.nodes:
        slow = metric(three, node.number, 'hivemind_loop_slow_steps_total{over_s="0.02"}')
        figure(f"writes at all nodes: node {node.number}: {longest_steps(three, node.number)}; over 20 ms: {slow:g}")
        assert metric(three, node.number, "hivemind_loop_lag_max_seconds") < 0.5
    share = await trio.to_thread.run_sync(measure_longest_share, three)
    figure(f"writes at all nodes: the longest step is {share:.2%} of the busiest daemon's CPU time")
    assert share < 0.02


async def test_200_concurrent_writes_each_get_a_definite_answer(three: Cluster, figure: Callable[[str], None]) -> None:
    """Sends all requests before the leader is killed, half of them to each other node. Retries with the same key apply
    once."""
    in_thread = trio.to_thread.run_sync
    chief = await in_thread(leader, three)
    others = [node for node in three.nodes if node is not chief]
    statuses: dict[str, int] = {}
    async with (
        three.async_client(others[0].number, timeout_s=60) as one,
        three.async_client(others[1].number, timeout_s=60) as other,
    ):

        async def write(name: str, client: httpx2.AsyncClient) -> int:
            body, headers = {"name": name}, {"Idempotency-Key": name}
            return (await client.post("/api/volumes/create", json=body, headers=headers)).status_code

        async def first(number: int) -> None:
            statuses[f"at-once-{number}"] = await write(f"at-once-{number}", (one, other)[number % 2])

        async with trio.open_nursery() as nursery:
            for number in range(200):
                nursery.start_soon(first, number)
            await wait_until_async(lambda: _done(statuses), 30, "the first answers")
            await in_thread(chief.kill9)
        counts = Counter(statuses.values())
        figure(f"200 writes at once, the leader killed meanwhile: answers {dict(counts)}")
        assert set(counts) <= {201, 503, 504}
        there = await in_thread(_list_volumes, three, others[0].number)
        for name, status in statuses.items():
            assert status != 201 or name in there, f"{name} was acknowledged, and is lost"
            assert status != 503 or name not in there, f"{name} was refused, and is there"
        for name in statuses:
            assert await write(name, other) == 201, f"{name}: the retry acted again, or did not"
    await in_thread(chief.start)
    await in_thread(wait_all_voting, three)
    for node in three.nodes:
        assert set(statuses) <= await in_thread(_list_volumes, three, node.number)


async def _done(statuses: dict[str, int]) -> bool:
    return bool(statuses)


def _list_volumes(cluster: Cluster, number: int) -> set[str]:
    with cluster.client(number, timeout_s=30) as client:
        return set(all_rows(client, "volumes"))
