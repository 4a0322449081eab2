"""Export the logs of this node's containers and daemon to the target named in the `logging.*` settings.

The container engine's own log files serve as the queue. While the target is unreachable or too slow, reading pauses,
and later resumes after the last delivered line. So no line is lost as long as the engine still has it, memory use is
bounded, and containers are never blocked.
"""

import itertools
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Protocol

import structlog
import trio

from api.interfaces.exports import ExportStatus
from consensus.model.namespace import strip_namespace
from consensus.model.observability_settings import LoggingSettings
from consensus.model.setting import read_settings_section
from consensus.model.task import NETWORK_HOLDER, Task, TaskState, TaskStatus
from consensus.queries.security.owner_authorization import explain_stopped_delegate
from consensus.replica.state_machine import StateMachine
from hivemind.exports.audit_export import AuditExport
from hivemind.exports.delivery import RetryingDelivery, TargetAway, TargetRefuses
from hivemind.exports.log_lines import START, LogChunk, LogOrigin
from hivemind.exports.log_position_store import LogPositionStore
from hivemind.exports.reconfiguration import run_export_unless_suspended
from runtime import labels
from runtime.container_access import ContainerGone, GatewayError, LogLine
from runtime.container_gateway.local_handlers import LocalContainerHandlers
from runtime.preloading import preload
from runtime.supervision.restarts import run_with_restarts
lazy from hivemind.exports.container_log import ContainerLogForwarder
lazy from hivemind.exports.log_shipper import LogShipper
lazy from hivemind.exports.log_targets import open_log_target

log = structlog.get_logger()

MIN_SCAN_INTERVAL_S = 0.5
"""The minimum interval between two scans of the node's tasks."""
RETRY_DELAY_S = 5.0
"""The delay before retrying after a container engine error."""
DAEMON_BATCH_INTERVAL_S = 1.0
DAEMON = "hivemind"


class DaemonLogBuffer(Protocol):
    """A buffer that captures the daemon's own log lines for export."""

    def open(self, level: str) -> None:
        """Start capturing lines at `level` and above."""
        ...

    def close(self) -> None: ...

    def drain_lines(self) -> list[tuple[str, LogLine]]:
        """Remove and return the captured lines, each with its level."""
        ...


class LogExport:
    """Sends the logs of this node and its containers to the configured target.

    Args:
        daemon: captures the daemon's own log.
        login: returns the content of the named secret. Raises LookupError.
        folder: the data directory.
        now_s: returns the Unix time.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        containers: LocalContainerHandlers,
        daemon: DaemonLogBuffer,
        audit: AuditExport,
        *,
        login: Callable[[str], bytes],
        folder: Path,
        rng: random.Random,
        now_s: Callable[[], float],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._containers = containers
        self._daemon = daemon
        self._audit = audit
        self._login = login
        self._now_s = now_s
        self._positions = LogPositionStore(folder / "log-positions.json")
        self._delivery = RetryingDelivery("logging", rng)

    def _get_settings(self) -> LoggingSettings:
        return read_settings_section(self._fsm.state.settings, LoggingSettings)

    def _read_credentials_secret(self, settings: LoggingSettings) -> bytes | None:
        return self._login(settings.secret) if settings.secret else None

    def status(self) -> ExportStatus:
        return self._delivery.status(self._get_settings().endpoint, stop=self._explain_suspension())

    def _explain_suspension(self) -> str:
        return explain_stopped_delegate(self._fsm.state, "export", "logging", self._now_s())

    async def send_test_item(self) -> str:
        """Send a test line. Return the error message, or "" if the target accepted it."""
        settings = self._get_settings()
        origin = LogOrigin(node=self._node_id, container=DAEMON, id=f"{DAEMON}-test", level="info")
        line = LogLine("stderr", self._now_s(), b"This is a test of Hivemind's log export.")
        async with open_log_target(settings, lambda: self._read_credentials_secret(settings)) as target:
            try:
                refused = await target.send([LogChunk(origin, START, [line])])
            except (TargetAway, TargetRefuses) as error:
                return str(error)
        return refused.reason

    async def run(self) -> None:
        """Export logs until cancelled."""
        await trio.to_thread.run_sync(self._positions.load)
        await run_export_unless_suspended(
            self._fsm, self._get_settings, self._explain_suspension, self._export_with_settings
        )

    async def _export_with_settings(self, settings: LoggingSettings) -> None:
        endpoint = self._fsm.state.settings.get("logging.endpoint")
        if not settings.endpoint or endpoint is None:  # None: the export was turned off in the meantime.
            self._positions.clear_and_delete_file()
            return
        await preload(self._export_with_settings)
        async with (
            open_log_target(settings, lambda: self._read_credentials_secret(settings)) as target,
            trio.open_nursery() as nursery,
        ):
            courier = LogShipper(target, self._delivery)
            nursery.start_soon(self._positions.run)
            nursery.start_soon(courier.run)
            nursery.start_soon(self._export_daemon_log, courier, settings.level)
            audit = partial(self._audit.while_leading, partial(self._export_audit_log, settings, endpoint.set_at_s))
            nursery.start_soon(run_with_restarts, "the audit log", audit)
            await self._start_log_readers(courier, nursery, endpoint.set_at_s)

    async def _export_audit_log(self, settings: LoggingSettings, begin_s: float, _term: int) -> None:
        """Export the audit log over a separate connection.

        That way, audit records do not queue behind container logs, and sending stops when this node loses leadership.
        """
        async with open_log_target(settings, lambda: self._read_credentials_secret(settings)) as target:
            await self._audit.send(LogShipper(target, self._delivery), self._delivery, begin_s)

    async def _export_daemon_log(self, courier: LogShipper, level: str) -> None:
        self._daemon.open(level)
        try:
            while True:
                await trio.sleep(DAEMON_BATCH_INTERVAL_S)
                for word, rows in itertools.groupby(self._daemon.drain_lines(), key=lambda row: row[0]):
                    origin = LogOrigin(node=self._node_id, container=DAEMON, id=f"{DAEMON}-{self._node_id}", level=word)
                    await courier.give(LogChunk(origin, START, [line for _, line in rows]), lambda: None)
        finally:
            self._daemon.close()

    async def _start_log_readers(self, courier: LogShipper, nursery: trio.Nursery, begin_s: float) -> None:
        """Start a log reader for each container on this node as it appears.

        `begin_s` is when the export was enabled.
        """
        known: set[str] = set()
        while True:
            index, state = self._fsm.watch.index, self._fsm.state
            present = set()
            for task in state.list_node_tasks(self._node_id):
                if task.status.state < TaskState.STARTING:
                    continue
                for name in ("", *(name for name in task.containers if name != NETWORK_HOLDER)):
                    origin = self._make_log_origin(task, name)
                    present.add(origin.id)
                    if origin.id not in known:
                        log_ = ContainerLogForwarder(
                            origin, self._containers, courier, self._positions, begin_s=begin_s
                        )
                        follow = partial(self._export_container_log, task, name, log_)
                        nursery.start_soon(run_with_restarts, f"container {origin.container}", follow)
            known = present
            self._positions.keep_only(present)
            await self._fsm.watch.wait_past_index(index)
            await trio.sleep(MIN_SCAN_INTERVAL_S)

    def _make_log_origin(self, task: Task, name: str) -> LogOrigin:
        return LogOrigin(
            node=self._node_id,
            container=f"{task.name}/{name}" if name else task.name,
            id=labels.side_container_id(task.id, name) if name else task.id,
            namespace=self._fsm.state.resolve_task_spec(task).namespace,
            app=strip_namespace(task.app),
        )

    async def _export_container_log(self, task: Task, name: str, log_: ContainerLogForwarder) -> None:
        """Export a container's log, and resume after each restart of the container."""
        seen: Task | None = task
        while seen is not None:
            try:
                await log_.forward_until_end()
            except ContainerGone:
                if log_.behind:
                    self._delivery.drop(1, f"{task.name} was removed before its log was sent")
            except GatewayError as error:
                log.info("log_not_read", container=task.name, reason=str(error))
                await trio.sleep(RETRY_DELAY_S)
                continue
            seen = await self._wait_for_task_change(seen, name)

    async def _wait_for_task_change(self, seen: Task, name: str) -> Task | None:
        """Wait until the task differs from `seen`, and return it. Return None if the container will not run again."""
        while True:
            task = self._fsm.state.tasks.get(seen.id)
            if task is None or _get_container_status(task, name).final:
                return None
            if task is not seen:
                return task
            await self._fsm.watch.wait_until(lambda: self._fsm.state.tasks.get(seen.id) is not seen)


def _get_container_status(task: Task, name: str) -> TaskStatus:
    return task.containers.get(name, TaskStatus()) if name else task.status
