"""Limits how many steps of TLS handshakes run in one iteration of the event loop.

A step takes about a millisecond. When a partition heals, a thousand nodes reconnect to each voter at once. Without a
limit, their handshakes delay the leader's heartbeats by seconds, which causes an election.
"""

import trio

STEPS_PER_ITERATION = 8


class _Turns:
    """A semaphore that serves the newest waiter first.

    Under overload, a handshake that has begun then completes, and the others time out without having used any CPU. In
    the order of arrival, all of them would time out halfway.
    """

    def __init__(self) -> None:
        self._free = STEPS_PER_ITERATION
        self._waiting: dict[trio.Event, None] = {}

    async def wait(self) -> None:
        granted = trio.Event()
        if self._free:
            self._free -= 1
            granted.set()
        else:
            self._waiting[granted] = None
        try:
            await granted.wait()
        finally:
            if not granted.is_set():
                del self._waiting[granted]
            elif self._waiting:
                self._waiting.popitem()[0].set()
            else:
                self._free += 1


_TURNS = trio.lowlevel.RunVar[_Turns | None]("handshake_turns")


async def wait_for_handshake_turn() -> None:
    """Wait until the caller may run one step of a handshake. It must do so before it yields again."""
    turns = _TURNS.get(None)
    if turns is None:
        turns = _Turns()
        _TURNS.set(turns)
    await turns.wait()
