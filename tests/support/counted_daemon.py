"""A daemon that counts what it holds in memory: `python -m tests.support.counted_daemon daemon …`.

`take_census` asks it by a signal. A forked copy does the counting, so the daemon neither stalls nor grows by it. With
ENGINE=memory in the environment, its containers exist only in memory; those of jobs end at once. With
GARBAGE=kept, it never collects garbage after its start, so that the census finds all reference cycles. With
BUFFERS=small, its bounded buffers have a tenth of their size, so that they are full early.
"""

import gc
import os
import signal
import sys
import traceback
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import trio

import api.auth.authenticator
import api.events.frames
import consensus.apply.draft
import hivemind.node.assembly
import hivemind.node.host.engine_selection
from consensus.raft import RaftConfig
from consensus.raft.journal_segments import SEGMENT_BYTES
from consensus.replica.event_history import EventLog
from hivemind.cli.main import main
from hivemind.node import memory_tuning
from tests.runtime.fake_engine import FakeEngine
from tests.support import census
from tests.support.cluster import Node
from tests.support.waiting import wait_until

PROGRAM = (sys.executable, "-m", "tests.support.counted_daemon")
ENDS_AT_ONCE = ["true"]
"""The command of containers that end by themselves."""


class Census(msgspec.Struct):
    """References by their holder, and unreachable objects by their names."""

    references: dict[str, int]
    garbage: dict[str, int]


def take_census(node: Node, skipped: Collection[str] = ()) -> Census:
    """What the daemon of `node` holds now, apart from the holders in `skipped`."""
    answer = node.data_dir / "census.json"
    answer.unlink(missing_ok=True)
    (node.data_dir / "census-skips.json").write_bytes(msgspec.json.encode(list(skipped)))
    node.signal(signal.SIGUSR1)
    wait_until(answer.exists, 300, lambda: f"the census of {node.name}: {node.log_tail()}")
    return msgspec.json.decode(answer.read_bytes(), type=Census)


class _ForgetfulEngine(FakeEngine):
    """Keeps nothing about removed containers, as an engine in another process would not in this one."""

    async def start(self, engine_id: str) -> None:
        await super().start(engine_id)
        if list(self.specs[engine_id].command or ()) == ENDS_AT_ONCE:
            self.die(engine_id, 0)

    async def remove(self, engine_id: str, **options: Any) -> None:
        await super().remove(engine_id, **options)
        del self.specs[engine_id]
        self.calls.clear()

    async def _call(self, method: str, subject: str) -> None:
        await trio.lowlevel.checkpoint()


async def _select_engine(*_: Any, **__: Any) -> FakeEngine:
    engine = _ForgetfulEngine()
    engine.start_s = 0.0
    return engine


def _shrink_buffers() -> None:
    consensus.apply.draft.MAX_AUDIT_RECORDS //= 10  # type: ignore[attr-defined]
    consensus.apply.draft.MAX_FINISHED_DEPLOYMENTS //= 10
    EventLog.__init__.__kwdefaults__["remembered"] //= 10  # type: ignore[index]
    api.events.frames.MAX_CACHE_BYTES //= 10
    api.auth.authenticator.MAX_CACHE_ENTRIES //= 10
    small = partial(RaftConfig, snapshot_after_entries=1000, tail_entries_kept=200, segment_bytes=SEGMENT_BYTES // 10)
    hivemind.node.assembly.RaftConfig = small  # type: ignore[assignment, attr-defined]


def _tune_heap_as_long_running(tune: Callable[[], None]) -> None:
    """Tune the heap, after Python has rebuilt its table of interned strings.

    The table then grows once, by 2 MB. pathlib interns the parts of paths, so that would happen after about a thousand
    containers, and look like a leak.
    """
    for number in range(200_000):
        sys.intern(f"part-{number}")
    tune()


def _take_census_in_fork(*_: object) -> None:
    if child := os.fork():
        os.waitpid(child, 0)
        return
    try:
        if not os.fork():
            _write_census(Path(sys.argv[sys.argv.index("--data-dir") + 1]))
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(0)


def _write_census(folder: Path) -> None:
    skipped = msgspec.json.decode((folder / "census-skips.json").read_bytes(), type=frozenset[str])
    garbage = census.count_garbage()
    roots = [trio.lowlevel.current_root_task(), *census.modules()]
    references = census.count_references(roots, skipped=skipped)
    (folder / "census.part").write_bytes(msgspec.json.encode(Census(references, garbage)))
    (folder / "census.part").rename(folder / "census.json")


if __name__ == "__main__":
    if os.environ.get("ENGINE") == "memory":
        hivemind.node.host.engine_selection.select_engine = _select_engine  # type: ignore[attr-defined]
    if os.environ.get("GARBAGE") == "kept":
        memory_tuning.tune_garbage_collector = gc.disable
    else:
        memory_tuning.tune_garbage_collector = partial(_tune_heap_as_long_running, memory_tuning.tune_garbage_collector)
    if os.environ.get("BUFFERS") == "small":
        _shrink_buffers()
    signal.signal(signal.SIGUSR1, _take_census_in_fork)
    main()
