"""The log of one container, read from where the target has it."""

from __future__ import annotations

from functools import partial

import trio

from hivemind.exports.courier import Courier
from hivemind.exports.log_lines import LogOrigin, LogPart, Position, Resumed
from hivemind.exports.positions import Positions
from runtime.gateway.local import NodeContainers
from runtime.gateway.logs import LogRequest

PATIENCE_S = 1.0
"""How long lines may wait for room. After that the log is closed, so that the engine does not wait, too."""
_ROUNDING_S = 1e-5
"""Floats have the engines' nanoseconds only to a quarter of a microsecond."""


class ContainerLog:
    """`begin_s`: lines from before this time are left out if the target has none yet.

    Attributes:
        behind: whether there was no room, so that the rest of the log is still with the engine.
    """

    def __init__(
        self, origin: LogOrigin, containers: NodeContainers, courier: Courier, positions: Positions, *, begin_s: float
    ) -> None:
        self._origin = origin
        self._containers = containers
        self._courier = courier
        self._positions = positions
        self._position = positions.get(origin.id) or Position(begin_s, 0)
        self.behind = False

    async def read(self) -> None:
        """Hand over the log until it ends. Raises GatewayError."""
        while not await self._read_on():
            self.behind = True
            await self._courier.room()
        self.behind = False

    async def _read_on(self) -> bool:
        """Whether the log has ended. Otherwise there was no room."""
        resumed = Resumed(self._position)
        since_s = self._position.time_s - _ROUNDING_S
        async with self._containers.logs(LogRequest(task_id=self._origin.id, since_s=since_s, follow=True)) as batches:
            async for batch in batches:
                lines = resumed.unread(batch)
                if not lines:
                    continue
                after = self._position.after(lines)
                with trio.move_on_after(PATIENCE_S) as waiting:
                    part = LogPart(self._origin, self._position, lines)
                    await self._courier.give(part, partial(self._positions.put, self._origin.id, after))
                if waiting.cancelled_caught:
                    return False
                self._position = after
        return True
