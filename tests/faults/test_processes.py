"""Short rounds of faults on three and five real processes; scripts/soak runs the long form."""

import random

import pytest
import trio

from tests.faults import faults
from tests.faults.log_cluster import LogCluster
from tests.faults.workload import Workload, check_cluster

# Small limits cause frequent snapshots and new log segments, so that faults also interrupt these.
SETTINGS = {"snapshot_after_entries": 100, "tail_entries_kept": 20, "segment_bytes": 4 * 1024}


async def written(workload: Workload, more: int) -> None:
    """Wait until the clients have written so many more times."""
    wanted = workload.account.writes + more
    with trio.fail_after(60):
        while workload.account.writes < wanted:  # noqa: ASYNC110
            await trio.sleep(0.01)


@pytest.mark.parametrize(
    ("size", "rounds"),
    [
        (3, (faults.kill_leader, faults.stop_leader, faults.kill_all, faults.change_voters)),
        (5, (faults.kill_majority, faults.stop_and_kill, faults.transfer, faults.kill_repeatedly)),
    ],
    ids=["three", "five"],
)
async def test_no_write_is_lost_or_duplicated_and_no_read_is_stale(tmp_path, size, rounds):
    rng = random.Random(size)
    async with LogCluster(tmp_path, size, preset="local", settings=SETTINGS) as cluster:
        workload = Workload(cluster, rng=rng)
        for fault in rounds:
            async with workload.running(clients_per_node=1):
                await written(workload, 40)
                await fault(cluster, rng)
                await cluster.leader()
                await written(workload, 80)
            assert not workload.account.wrong, (fault.__name__, workload.account.wrong[:5])
        await check_cluster(workload)
