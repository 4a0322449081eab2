"""Tests that a daemon's memory stays constant while objects with new names are created and deleted."""

import itertools
import os
import statistics
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import psutil
import pytest

from tests.support.census import AWAITS, find_gains
from tests.support.cluster import Cluster, Node
from tests.support.counted_daemon import PROGRAM, Census, take_census
from tests.support.cycles import app_cycle, run_cycles, wide_cycle
from tests.support.leaders import wait_all_voting
from tests.support.waiting import wait_until

OF_PROCESS_ENGINE = "UsageMeter._last"
BOUNDED = {
    "EventLog._events": "consensus.replica.event_history.MAX_RETAINED_EVENTS",
    "State.audit": "consensus.model.audit.MAX_AUDIT_RECORDS",
    "State.deployments": "consensus.apply.draft.MAX_FINISHED_DEPLOYMENTS",
    "State.name_changes": "consensus.model.name_change.PROTECTION_S",
    "State.found_by": "the deployments; test_lookups.py shows that it has only keys of the tables",
    "StateMachine.checkpoints": "consensus.replica.state_machine.CHECKPOINTS_KEPT",
    "Journal._entries": "RaftConfig.snapshot_after_entries",
    "Segment.ends": "RaftConfig.segment_bytes",
    "FrameCache._frames": "api.events.frames.MAX_CACHE_BYTES",
    "OrderedKeys._rows": "one table, as it was at the last list",
    "OrderedKeys._places": "the keys of that table",
    "OrderedKeys._lists": "the keys of that table",
    "Authenticator._tokens": "api.auth.authenticator.MAX_CACHE_ENTRIES",
    "Authenticator._verified": "api.auth.authenticator.MAX_CACHE_ENTRIES",
    "RetainedLogs._entries": "runtime.logs.retained_logs.MAX_LOGS",
    "UsageStore._containers": "runtime.usage_history.store.MAX_DELETED_CONTAINERS",
    "UsageStore._owners": "runtime.usage_history.store.MAX_DELETED_CONTAINERS",
    "BoundLoggerLazyProxy.bind": "one for each logger, at its first use",
    "Deadlines._heap": "trio prunes it at 1,000 stale entries",
    OF_PROCESS_ENGINE: "each sample drops those older than runtime.engine.process.metrics._MAX_SAMPLE_AGE_S",
}
"""The holders that grow up to a limit, and that limit. All others must not grow at all."""
SHORT_LIVED = (
    "StateMachineMatcher.match.",
    "_get_class_mro_and_typevar_mappings.",
    "decode_fields.",
)
"""Reference cycles that are garbage within one step of the loop, by the beginning of a member's name. Any other cycle
may be in use when the survivors of a collection are excluded (hivemind/node/memory_tuning.py), and then stays for good.
"""
COUNTED_BY_ROWS = "State.discarded_copies"
"""Idle parts keep the State of their last look, with the orders that were open then. How many of these States have an
order is chance. The orders themselves are counted by their fields, such as `DiscardedCopy.id`."""
BY_CHANCE = (COUNTED_BY_ROWS, AWAITS, "Task._abort_func")
"""The last two depend on where each task happens to wait. More tasks, or a recursion, still show by the other
attributes of `Task` and by local variables."""
FIRST_CYCLES, MORE_CYCLES = 2, 6
LEVEL_BYTES_PER_100_CYCLES = 100_000
ENGINES = [
    "memory",
    pytest.param("process", marks=pytest.mark.soak),
    pytest.param("docker", marks=[pytest.mark.soak, pytest.mark.docker]),
]


@contextmanager
def counted_cluster(request: pytest.FixtureRequest, folder: Path, engine: str, nodes: int) -> Iterator[Cluster]:
    request.getfixturevalue("monkeypatch").setenv("ENGINE", engine)
    host = request.getfixturevalue("docker_host") if engine == "docker" else None
    runtime = "docker" if host else "process"
    options = ["--lost-after", "60s"]
    with Cluster(
        data_dir=folder, nodes=nodes, runtime=runtime, docker_host=host, program=PROGRAM, options=options, executed=True
    ) as cluster:
        yield cluster


def find_growth(before: Census, after: Census) -> dict[str, int]:
    """What has gained one or more for each cycle, with its gain. Each of two nodes serves half of the cycles."""
    held = find_gains(before.references, after.references, MORE_CYCLES / 2)
    garbage = find_gains(before.garbage, after.garbage, MORE_CYCLES / 2)
    gains = held | {f"garbage: {name}": n for name, n in garbage.items() if not name.startswith(SHORT_LIVED)}
    return {name: gain for name, gain in gains.items() if name not in BY_CHANCE}


def wait_until_stable(node: Node, first: Census, second: Census) -> None:
    """Wait until nothing that grew between the censuses has grown again. What is made at first use grows once."""
    suspects, found = find_growth(first, second), dict[str, int]()

    def is_level() -> bool:
        found.clear()
        again = find_growth(second, take_census(node, BOUNDED)) if suspects else {}
        found.update((name, gain) for name, gain in again.items() if name in suspects)
        return not found

    wait_until(is_level, 180, lambda: f"{node.name} to clean up, but these keep growing: {found}", poll_s=2)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("engine", ENGINES)
def test_create_and_delete_cycles_leak_no_objects(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, engine: str
) -> None:
    """If this fails, the message names what grows. Clean it up or break its cycle; or bound it and declare it above."""
    monkeypatch.setenv("GARBAGE", "kept")
    with counted_cluster(request, tmp_path, engine, nodes=2) as cluster:
        numbers, censuses = itertools.count(), []
        for cycles in (FIRST_CYCLES, MORE_CYCLES):
            run_cycles(cluster, wide_cycle, itertools.islice(numbers, cycles), at_once=cycles)
            censuses.append([take_census(node, BOUNDED) for node in cluster.nodes])
        assert BOUNDED.keys() - censuses[0][0].references.keys() <= {OF_PROCESS_ENGINE}
        run_cycles(cluster, wide_cycle, itertools.islice(numbers, MORE_CYCLES), at_once=MORE_CYCLES)
        for node, first, second in zip(cluster.nodes, *censuses, strict=True):
            wait_until_stable(node, first, second)


def measure_least_memory(processes: list[psutil.Process], work: Callable[[], None]) -> list[int]:
    """Return the least private memory that each process has had during `work`, in bytes.

    A leak raises that floor. A single reading also has the free pages since the heap's last trim, up to 4 MB. The pages
    of files are left out, because the kernel may drop them at any time, which would hide a leak.
    """
    readings = []
    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        while not readings or not working.done():
            wait([working], timeout=0.5)
            readings.append([each.rss - each.shared for each in (process.memory_info() for process in processes)])
        working.result()
    return [min(own) for own in zip(*readings, strict=True)]


@pytest.mark.soak
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("engine", ENGINES)
def test_resident_memory_stays_constant(
    request: pytest.FixtureRequest, tmp_path: Path, engine: str, figure: Callable[[str], None]
) -> None:
    """The bounded buffers fill during the first 2,100 cycles.

    CYCLES, NODES and BUFFERS=small in the environment make a shorter run.
    """
    cycles, nodes, step = int(os.environ.get("CYCLES", "5000")), int(os.environ.get("NODES", "3")), 100
    with counted_cluster(request, tmp_path, engine, nodes) as cluster:
        wait_all_voting(cluster)
        processes = [psutil.Process(node.pid) for node in cluster.nodes]
        own: dict[int, list[int]] = {}
        for done in range(step, cycles + 1, step):
            work = partial(run_cycles, cluster, app_cycle, range(done - step, done), at_once=25)
            own[done] = measure_least_memory(processes, work)
            resident = ", ".join(f"{process.memory_info().rss / 1e6:.1f}" for process in processes)
            line = f"after {done} cycles: {resident} MB resident"
            print(f"{line}; private, at least: {', '.join(f'{each / 1e6:.2f}' for each in own[done])}", flush=True)
            if done % 500 == 0:
                figure(line)
        garbage = [Counter(take_census(node).garbage).most_common(5) for node in cluster.nodes]
    later = [done for done in own if done > cycles / 2]
    slopes = [100 * statistics.linear_regression(later, [own[n][k] for n in later]).slope for k in range(nodes)]
    figure(f"in the second half: {', '.join(f'{slope / 1e6:+.3f}' for slope in slopes)} MB per 100 cycles")
    figure(f"unreachable objects that were not freed: {garbage}")
    assert max(slopes) < LEVEL_BYTES_PER_100_CYCLES
