"""The process engine's event stream: its own actions on tasks, and task exits reported by the kernel."""

import os
import select
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping

import anyio

from runtime.engine.base import ContainerState, EngineEvent
from runtime.engine.errors import EngineUnavailable
from runtime.engine.process.process_identity import ProcessIdentity

_MAX_WAITING = 10_000


class EventSubscription(AsyncIterator[EngineEvent]):
    """The events for one subscriber.

    An epoll set wakes the subscriber, so that no trio task is needed. The set contains a pidfd for the shim (supervisor
    process) of each running task, which becomes readable when the shim exits, and an eventfd for published events.
    `ended(engine_id)` returns the state of a task that has exited.
    """

    def __init__(self, labels: Mapping[str, str], ended: Callable[[str], ContainerState | None]) -> None:
        self._labels = labels
        self._ended = ended
        self._waiting: deque[EngineEvent] = deque()
        self._tasks: dict[int, str] = {}
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._epoll = select.epoll()
        self._epoll.register(self._wake_fd, select.EPOLLIN)
        self._behind = False

    def publish(self, event: EngineEvent) -> None:
        """Queue the event if it has the subscriber's labels."""
        if not self._labels.items() <= event.labels.items():
            return
        if len(self._waiting) >= _MAX_WAITING:
            self._behind = True
        else:
            self._waiting.append(event)
        os.eventfd_write(self._wake_fd, 1)

    def watch_for_exit(self, engine_id: str, shim: ProcessIdentity) -> None:
        """Publish an event when this task exits, or now if it has exited already."""
        fd = shim.open()
        if fd is None:
            self._publish_exit_event(engine_id)
        else:
            self._tasks[fd] = engine_id
            self._epoll.register(fd, select.EPOLLIN)

    async def __anext__(self) -> EngineEvent:
        while not self._waiting:
            if self._behind:
                raise EngineUnavailable("the subscriber fell behind: subscribe again, then list the containers")
            await anyio.wait_readable(self._epoll.fileno())
            for fd, _ in self._epoll.poll(0):
                if fd == self._wake_fd:
                    os.eventfd_read(fd)
                else:
                    engine_id = self._tasks.pop(fd)
                    self._epoll.unregister(fd)
                    os.close(fd)
                    self._publish_exit_event(engine_id)
        return self._waiting.popleft()

    def close(self) -> None:
        """Close all file descriptors."""
        self._epoll.close()
        for fd in (self._wake_fd, *self._tasks):
            os.close(fd)
        self._tasks.clear()

    def _publish_exit_event(self, engine_id: str) -> None:
        state = self._ended(engine_id)
        if state is None or state.status == "running":
            return
        event = EngineEvent(
            engine_id=engine_id,
            action="die",
            labels=state.labels,
            timestamp_s=state.finished_at_s or state.started_at_s or state.created_at_s,
            exit_code=state.exit_code,
        )
        if state.oom_killed:
            self.publish(
                EngineEvent(engine_id=engine_id, action="oom", labels=event.labels, timestamp_s=event.timestamp_s)
            )
        self.publish(event)
