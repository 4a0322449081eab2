"""A daemon whose parts fail on demand: `python -m tests.support.failing_daemon daemon …`.

Each part has a file in the folder `parts` of the data-dir, to which a line is added whenever the part has started. A
file `fail` there that names a part raises an error in it once, wherever the part is in its work; `broken` does so at
each start. Pauses are short, so that a test need not wait a minute for a part to count as recovered.
"""

import sys
from pathlib import Path

import trio

from hivemind.cli.main import main
from hivemind.node.monitors import failure_reporter
from runtime.supervision import failures, restarts
from runtime.supervision.supervisor import Component, Supervisor

_run = Supervisor._run
_orders: dict[str, trio.Event] = {}


def _find_folder() -> Path:
    return Path(sys.argv[sys.argv.index("--data-dir") + 1], "parts")


async def _poll_failure_requests() -> None:
    order = _find_folder() / "fail"
    while True:
        await trio.sleep(0.02)
        if order.exists() and (event := _orders.get(order.read_text())) is not None:
            order.unlink()
            event.set()


async def _run_until_failure_requested(self: Supervisor, part: Component, started: trio.Event) -> None:
    folder = _find_folder()
    if not _orders:
        folder.mkdir(exist_ok=True)
        trio.lowlevel.spawn_system_task(_poll_failure_requests)
    order = _orders[part.name] = trio.Event()
    if (folder / "broken").exists() and part.name in (folder / "broken").read_text().split():
        raise KeyError("a secret that no alert may quote")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_run, self, part, started)
        with (folder / f"{part.name}.runs").open("a") as runs:
            runs.write("started\n")
        await order.wait()
        raise KeyError("a secret that no alert may quote")


if __name__ == "__main__":
    Supervisor._run = _run_until_failure_requested  # type: ignore[method-assign]
    failures.QUIET_S, restarts.LAST_PAUSE_S, failure_reporter._PAUSE_S = 3.0, 1.0, 0.05
    main()
