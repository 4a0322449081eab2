"""A daemon that reports the longest step of a period: `python -m scripts.bench.timed_daemon daemon …`.

The daemon's own metric covers its whole life. Here `end_period` returns that figure, and begins it anew.

With ENGINE=memory in the environment, containers exist only in memory.
"""

import cProfile
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import trio

import hivemind.node.host.engine_selection
from hivemind.cli.main import main
from hivemind.node.daemon import Daemon
from hivemind.observability.loop_lag import LagReport, LoopLagMonitor
from tests.support.cluster import Node
from tests.support.waiting import wait_until

PROGRAM = (sys.executable, "-m", "scripts.bench.timed_daemon")
_ANSWER = "timed-answer"

_run = Daemon.run


def end_period(node: Node) -> LagReport:
    """Return the steps since the last call."""
    return msgspec.json.decode(_ask(node, signal.SIGUSR1), type=LagReport)


@contextmanager
def profiled(node: Node, file: Path) -> Iterator[None]:
    """Write a cProfile of the daemon's event loop to `file`. Profiling halves the daemon's speed."""
    _ask(node, signal.SIGUSR2)
    yield
    file.write_bytes(_ask(node, signal.SIGUSR2))


def _ask(node: Node, number: signal.Signals) -> bytes:
    answer = node.data_dir / _ANSWER
    answer.unlink(missing_ok=True)
    node.signal(number)
    wait_until(answer.exists, 60, f"the answer of {node.name} to {number.name}", poll_s=0.01)
    return answer.read_bytes()


async def _answer_signals(lag: LoopLagMonitor, folder: Path) -> None:
    part, profile = folder / f"{_ANSWER}.part", None
    with trio.open_signal_receiver(signal.SIGUSR1, signal.SIGUSR2) as signals:
        async for number in signals:
            part.write_bytes(msgspec.json.encode(lag.get_lag_report()))
            if number == signal.SIGUSR2 and profile is None:
                profile = cProfile.Profile()
                profile.enable()
            elif number == signal.SIGUSR2 and profile is not None:
                profile.dump_stats(part)
                profile = None
            part.rename(folder / _ANSWER)
            LoopLagMonitor.__init__(lag)
            lag.start_counting()


async def _run_timed(self: Daemon, stop: trio.Event) -> None:
    trio.lowlevel.spawn_system_task(_answer_signals, self.core.loop_lag, self.core.config.data_dir)
    await _run(self, stop)


async def _select_engine(*_: Any, **__: Any) -> Any:
    from tests.runtime.fake_engine import FakeEngine

    engine = FakeEngine()
    engine.start_s = 0.0
    return engine


if __name__ == "__main__":
    if os.environ.get("ENGINE") == "memory":
        hivemind.node.host.engine_selection.select_engine = _select_engine  # type: ignore[attr-defined]
    Daemon.run = _run_timed  # type: ignore[method-assign]
    main()
