"""The order of batches, shards, and the report of durations."""

import heapq
import random

import pytest

from tests.support.durations import format_report
from tests.support.scheduling import SHARING, Batch, choose_batch, plan_batches, plan_shards


def make_record(seed: int) -> dict[str, float]:
    rng = random.Random(seed)
    sizes = {"api": (300, 4), "clients": (3, 30), "e2e": (70, 45), "integration": (60, 30), "sim": (40, 10)}
    return {
        f"tests/{area}/test_{number}.py": min(rng.expovariate(1 / mean_s), 300)
        for area, (count, mean_s) in sizes.items()
        for number in range(count)
    }


@pytest.mark.parametrize("seed", range(3))
def test_each_file_is_in_one_batch_and_only_sharing_files_are_together(seed: int) -> None:
    record = make_record(seed)
    files = [*record, "tests/sim/test_unrecorded.py"]
    batches = plan_batches(files, record)
    assert [file for batch in batches for file in batch.files] == files
    shared = [{file.split("/")[1] for file in batch.files} for batch in batches if len(batch.files) > 1]
    assert shared == [{"clients"}] + [{"e2e"}] * (len(shared) - 1)
    assert len(shared) > 3
    assert max(batch.seconds for batch in batches) <= SHARING["tests/e2e"]


@pytest.mark.parametrize("seed", range(3))
def test_workers_finish_together_and_both_kinds_of_tests_overlap(seed: int) -> None:
    record = make_record(seed)
    running: list[tuple[float, str, Batch]] = []
    queued, now_s, mixed_s = plan_batches(record, record), 0.0, 0.0
    while queued or running:
        while queued and len(running) < 5:
            batch = choose_batch(queued, [each for *_, each in running])
            queued.remove(batch)
            heapq.heappush(running, (now_s + batch.seconds, batch.name, batch))
        if len({each.waits for *_, each in running}) == 2:
            mixed_s += running[0][0] - now_s
        now_s, *_ = heapq.heappop(running)
    assert now_s < 1.02 * sum(record.values()) / 5
    assert mixed_s > 0.95 * now_s


@pytest.mark.parametrize("count", [1, 4, 7])
def test_each_file_is_in_one_shard_and_the_shards_take_equally_long(count: int) -> None:
    record = make_record(count)
    shards = plan_shards(plan_batches(record, record), count)
    assert sorted(file for shard in shards for batch in shard for file in batch.files) == sorted(record)
    assert max(sum(batch.seconds for batch in shard) for shard in shards) < 1.02 * sum(record.values()) / count


def test_the_report_shows_growth_as_a_share_on_a_machine_of_any_speed() -> None:
    tests = {"tests/api/test_a.py::test_a": 10.0, "tests/sim/test_b.py::test_b": 10.0, "tests/sim/test_c.py::new": 20.0}
    recorded = {"tests/api/test_a.py": 1.0, "tests/sim/test_b.py": 1.0, "tests/api/test_not_run.py": 50.0}
    lines = [line.split() for line in format_report(tests, recorded)]
    assert lines[1:3] == [
        ["tests/sim", "30.0", "75.0%", "1.0", "50.0%"],
        ["tests/api", "10.0", "25.0%", "1.0", "50.0%"],
    ]
    assert lines[4] == ["20.0", "s", "tests/sim/test_c.py::new"]
