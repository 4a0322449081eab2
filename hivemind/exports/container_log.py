"""Read one container's log for export, resuming after the last line that the target received."""

from functools import partial

import trio

from hivemind.exports.log_lines import ExportedLineFilter, LogChunk, LogOrigin, LogPosition
from hivemind.exports.log_position_store import LogPositionStore
from hivemind.exports.log_shipper import LogShipper
from runtime.container_gateway.local_handlers import LocalContainerHandlers
from runtime.container_gateway.logs import LogRequest

BUFFER_WAIT_TIMEOUT_S = 1.0
"""How long to wait for space in the export buffer.

After this time the container's log stream is closed, so that the container engine is not blocked.
"""
_ROUNDING_S = 1e-5
"""A rounding margin: a float holds the engine's nanosecond timestamps only to a quarter of a microsecond."""


class ContainerLogForwarder:
    """Feeds one container's log to the log shipper.

    If nothing has been exported for the container yet, lines from before `begin_s` are skipped.

    Attributes:
        behind: whether the export buffer was full, so that unread lines remain in the engine's log.
    """

    def __init__(
        self,
        origin: LogOrigin,
        containers: LocalContainerHandlers,
        courier: LogShipper,
        positions: LogPositionStore,
        *,
        begin_s: float,
    ) -> None:
        self._origin = origin
        self._containers = containers
        self._courier = courier
        self._positions = positions
        self._position = positions.get(origin.id) or LogPosition(begin_s, 0)
        self.behind = False

    async def forward_until_end(self) -> None:
        """Forward the log to the shipper until it ends. Raises GatewayError."""
        while not await self._forward_lines():
            self.behind = True
            await self._courier.room()
        self.behind = False

    async def _forward_lines(self) -> bool:
        """Forward lines from the current position. Return True if the log ended, or False if the buffer was full."""
        resumed = ExportedLineFilter(self._position)
        since_s = self._position.time_s - _ROUNDING_S
        async with self._containers.logs(LogRequest(task_id=self._origin.id, since_s=since_s, follow=True)) as batches:
            async for batch in batches:
                lines = resumed.skip_exported_lines(batch)
                if not lines:
                    continue
                after = self._position.advance_past(lines)
                with trio.move_on_after(BUFFER_WAIT_TIMEOUT_S) as waiting:
                    part = LogChunk(self._origin, self._position, lines)
                    await self._courier.give(part, partial(self._positions.put, self._origin.id, after))
                if waiting.cancelled_caught:
                    return False
                self._position = after
        return True
