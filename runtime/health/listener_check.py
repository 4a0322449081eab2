"""Watches whether a container without routes or published ports is a server."""

from __future__ import annotations

from collections.abc import Callable

import trio

from runtime.engine.base import ContainerState
from runtime.health import sockets

_SHORTEST_PAUSE_S, _LONGEST_PAUSE_S = 0.25, 15.0
_PAUSE_SHARE = 0.1
"""The pause between two checks as a share of the time so far: most servers listen soon after their start."""


async def watch_listeners(container: ContainerState, changed: Callable[[bool], None]) -> None:
    """Call `changed` with whether the container listens, and return once it does.

    It is not called while this daemon cannot see the container's sockets.
    """
    began_at_s = trio.current_time()
    told: bool | None = None
    while not told:
        listens = await trio.to_thread.run_sync(sockets.is_listening, container, abandon_on_cancel=True)
        if listens is not None and listens != told:
            told = listens
            changed(listens)
        age_s = trio.current_time() - began_at_s
        await trio.sleep(min(_LONGEST_PAUSE_S, max(_SHORTEST_PAUSE_S, _PAUSE_SHARE * age_s)))
