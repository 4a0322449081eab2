"""A daemon with an in-memory container engine: `python -m tests.support.light_daemon daemon …`.

If the environment has PLACED_FILE and PLACED_TASKS, the daemon writes to PLACED_FILE the Unix time at which its replica
first had PLACED_TASKS tasks, all of them placed. With PROFILE_FILE it writes a cProfile, which halves its speed.
"""

import cProfile
import os
import time
from collections.abc import Set
from pathlib import Path
from typing import Any

import hivemind.node.host.engine_selection
from hivemind.cli.main import main
from hivemind.node.daemon import Daemon
from tests.runtime.fake_engine import FakeEngine

_init = Daemon.__init__


async def _select_engine(*_: Any, **__: Any) -> FakeEngine:
    engine = FakeEngine()
    engine.start_s = 0.0
    return engine


def _watched(self: Daemon, *arguments: Any, **options: Any) -> None:
    _init(self, *arguments, **options)
    fsm, wanted = self.core.fsm, int(os.environ["PLACED_TASKS"])
    path = Path(os.environ["PLACED_FILE"].format(node=self.core.node_id))

    def check(apps: Set[str]) -> None:
        state = fsm.state
        if len(state.tasks) >= wanted and not state.unplaced_task_ids and not path.exists():
            path.write_text(repr(time.time()))

    fsm.add_app_change_listener(check)


if __name__ == "__main__":
    hivemind.node.host.engine_selection.select_engine = _select_engine  # type: ignore[attr-defined]
    if "PLACED_FILE" in os.environ:
        Daemon.__init__ = _watched  # type: ignore[method-assign]
    if profile := os.environ.get("PROFILE_FILE"):
        cProfile.run("main()", profile.format(pid=os.getpid()))
    else:
        main()
