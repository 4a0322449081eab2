"""Delivers secrets and configs to the containers on this node, and keeps them up to date."""

import itertools
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Protocol

import structlog
import trio
from msgspec.structs import replace

from consensus.model import secret_references
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.mounts import DataKind
from consensus.model.side_container import SideContainer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime import labels
from runtime.container_access import GatewayError
from runtime.data_mounts import files
from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.data_mounts.plan import (
    NOTHING_DELIVERED,
    DataMountPlan,
    DeliveredMountsAndEnv,
    SecretOrConfigFile,
    SecretOrConfigVersion,
    plan_data_mounts,
)
from runtime.data_mounts.written_files import AttachedCopy, CopyQuery, CopyRecord, FileOwner, WrittenCopy, WrittenFiles
from runtime.engine.base import ContainerState, Engine
from runtime.engine.errors import ContainerNotFound, ContainerNotRunning, EngineError, InvalidSpec
from runtime.engine.process.task_command import resolve_user_ids
from runtime.supervision.error_boundary import report_error
from runtime.supervision.problems import end_problem, record_problem

log = structlog.get_logger()

_MAIN = "_main"
"""The folder name for the main container. No other container can have this name."""
_RETRY_S = 5.0
_SAVE_S = 5.0
_SAVES_PER_REVIEW = 6
_BATCH_S = 0.1
"""State changes within this time are handled together, because each check covers all tasks with files."""


def _list_container_settings(spec: AppSpec) -> tuple[ContainerSettings, ...]:
    return (spec, *spec.side_containers)


def _get_folder_name(settings: ContainerSettings) -> str:
    return settings.name if isinstance(settings, SideContainer) else _MAIN


def _id(task_id: str, name: str) -> str:
    return task_id if name == _MAIN else labels.side_container_id(task_id, name)


class DataUnavailable(InvalidSpec):
    """A container cannot get a secret or config. The message names it."""


class SecretAndConfigReader(Protocol):
    """Reads the values of secrets and configs from the cluster's state. It is called in worker threads."""

    def value(self, kind: DataKind, name: str, version: int) -> bytes:
        """Return the plaintext of a version. `name` is the row's key. Raises LookupError with the reason."""
        ...


class SecretAndConfigDelivery:
    """Provides this node's containers with their secrets and config files.

    Args:
        fsm: this node's copy of the replicated state.
        folder: contains a folder for each task with secrets or configs.
        written: keeps the copies of writable configs. Without it, they are only in memory.
        remote: whether the engine is on another machine, and so cannot mount this machine's files.
    """

    def __init__(
        self,
        fsm: StateMachine,
        engine: Engine,
        folder: MemoryFolder,
        values: SecretAndConfigReader,
        *,
        written: WrittenFiles | None = None,
        remote: bool = False,
    ) -> None:
        self._fsm = fsm
        self._engine = engine
        self._folder = folder
        self.values = values
        self._remote = remote
        self._lock = trio.Lock()
        # The spec from which each task's files were last written; None if an earlier run of the daemon wrote them.
        self._tasks: dict[str, AppSpec | None] = {}
        # When to retry each task's failed write, by trio's clock.
        self._retry_at_s: dict[str, float] = {}
        # Signals to send, as (id of the container, signal).
        self._signals: dict[tuple[str, str], None] = {}
        self._lent: set[str] = set()
        self._written = written
        # By task and container, the copies in use by their paths in the container.
        self._copies: dict[tuple[str, str], dict[str, AttachedCopy]] = {}
        self._has_copies = trio.Event()

    async def write_container_files(self, task_id: str, settings: ContainerSettings) -> DeliveredMountsAndEnv:
        """Write the secret and config files of one container, before it is created or started.

        `settings` is the app's spec for the main container, or the spec of an init container or sidecar.

        Raises:
            DataUnavailable: a value does not exist, or this node cannot deliver it.
        """
        if not settings.has_secret_or_config_mounts:
            return NOTHING_DELIVERED
        settings = self._get_current_settings(task_id, settings)
        await self._write_planned_files(task_id, settings)
        folder = self._get_container_folder(task_id, settings)
        plan = plan_data_mounts(settings, folder)
        copies = self._copies.get((task_id, _get_folder_name(settings)), {})
        return DeliveredMountsAndEnv(
            mounts=tuple(
                replace(mount, source=str(copies[mount.target].content))
                if mount.target in copies and not self._must_mount_memory(settings, plan, mount.target)
                else mount
                for mount in plan.mounts
            ),
            env_file=str(folder / files.VARIABLES) if plan.variables else "",
            has_references=any(name.startswith(secret_references.PREFIX) for name in plan.variables),
        )

    @asynccontextmanager
    async def provide_temporarily(self, key: str, settings: ContainerSettings) -> AsyncIterator[DeliveredMountsAndEnv]:
        """Write the secret and config files of a container that belongs to no task, and remove them after the block."""
        self._lent.add(key)
        try:
            yield await self.write_container_files(key, settings)
        finally:
            self._lent.remove(key)
            if key in self._tasks:
                with trio.CancelScope(shield=True):
                    await self._remove(key)

    def _get_current_settings(self, task_id: str, settings: ContainerSettings) -> ContainerSettings:
        """Return the container's current settings.

        Its secrets may have received new versions since the task was placed.
        """
        task = self._fsm.state.tasks.get(task_id)
        if task is None:
            return settings
        known = _list_container_settings(self._fsm.state.resolve_task_spec(task))
        return next((each for each in known if _get_folder_name(each) == _get_folder_name(settings)), settings)

    def _get_container_folder(self, task_id: str, settings: ContainerSettings) -> Path:
        return self._folder.path / task_id / _get_folder_name(settings)

    async def _write_planned_files(self, task_id: str, settings: ContainerSettings) -> list[SecretOrConfigFile]:
        plan = plan_data_mounts(settings, self._get_container_folder(task_id, settings))
        if self._remote and plan.mounts:
            what = plan.files[0].value if plan.files else plan.mounts[0].target
            raise DataUnavailable(f"{what}: the container engine is on another machine, so it gets no files: use env")
        # The process engine's tasks are not in a container, and must be able to reach the files on the machine.
        reader = resolve_user_ids(settings.user).uid if settings.user and self._engine.name == "process" else None

        folder, key = self._get_container_folder(task_id, settings), (task_id, _get_folder_name(settings))
        owner = self._find_file_owner(*key) if any(file.is_kept for file in plan.files) else None

        def write() -> tuple[list[SecretOrConfigFile], dict[str, AttachedCopy]]:
            self._folder.open()
            changed = files.write(folder, plan, self._read_value, reader=reader)
            if owner is None or self._written is None:
                return changed, {}
            # The replica's predecessor may have written to memory since the last save.
            self._save_copies(lambda copy: copy.owner == owner)
            attach = partial(self._written.attach, owner, folder)
            return changed, {
                file.path: attach(
                    file, self._read_value(file.value), mounts_memory=self._must_mount_memory(settings, plan, file.path)
                )
                for file in plan.files
                if file.is_kept
            }

        try:
            async with self._lock:
                self._tasks.setdefault(task_id, None)
                changed, copies = await trio.to_thread.run_sync(write)
                if copies:
                    self._copies[key] = copies
                    self._has_copies.set()
                return changed
        except (LookupError, files.NotText) as error:
            raise DataUnavailable(str(error)) from error
        except OSError as error:
            raise DataUnavailable(f"secrets and configs cannot be written: {error}") from error

    def _find_file_owner(self, task_id: str, container: str) -> FileOwner | None:
        state = self._fsm.state
        if (task := state.tasks.get(task_id)) is None:
            return None
        tenant = state.find_tenant(state.specs[task.app, task.revision].namespace)
        return FileOwner(
            tenant="" if tenant is None else tenant.name, app=task.app, slot=task.slot, container=container
        )

    def _must_mount_memory(self, settings: ContainerSettings, plan: DataMountPlan, path: str) -> bool:
        """Return whether a container cannot mount the copy of the file `path` from the disk.

        The process engine links files. Another user cannot follow a link into the data directory, and a link inside a
        folder of configs would replace the file.
        """
        if self._engine.name != "process":
            return False
        is_inside = any(path.startswith(f"{mount.target}/") for mount in plan.mounts)
        return is_inside or bool(settings.user and resolve_user_ids(settings.user).uid != os.geteuid())

    def _save_copies(self, is_wanted: Callable[[AttachedCopy], bool] = lambda _: True) -> None:
        """Save what containers wrote to files in memory. Blocks, needs the lock, and raises OSError."""
        if self._written is not None:
            for copy in filter(is_wanted, (copy for each in self._copies.values() for copy in each.values())):
                self._written.save(copy)

    async def find_written_copies(self, query: CopyQuery) -> list[WrittenCopy]:
        """Return the copies of a config file that containers have written to. Raises GatewayError."""
        state = self._fsm.state
        row = state.apps.get(query.app) or state.jobs.get(query.app)
        if self._written is None or row is None:
            return []
        tenant = state.find_tenant(row.spec.namespace)
        wanted = ("" if tenant is None else tenant.name, query.app, query.container or _MAIN, query.path, query.digest)

        def is_wanted(record: CopyRecord) -> bool:
            owner = record.owner
            return (owner.tenant, owner.app, owner.container, record.path, record.digest) == wanted

        try:
            async with self._lock:
                await trio.to_thread.run_sync(self._save_copies)
            return await trio.to_thread.run_sync(self._written.list_written, is_wanted)
        except OSError as error:
            raise GatewayError(f"the copies of {query.path} cannot be read: {error}") from error

    def _read_value(self, version: SecretOrConfigVersion) -> bytes:
        return self.values.value(version.kind, version.name, version.version)

    async def clear(self) -> None:
        """Remove all files, after this node has left the cluster and its containers are gone."""
        async with self._lock:
            self._tasks.clear()
            self._copies.clear()
            try:
                await trio.to_thread.run_sync(self._folder.remove)
            except OSError as error:
                log.warning("data_not_removed", reason=str(error))

    # -- later changes

    async def keep_files_updated(
        self,
        node_id: str,
        caught_up: Callable[[], Awaitable[None]],
        container: Callable[[str], ContainerState | None],
    ) -> None:
        """Update files when a task gets new versions, and remove the files of ended tasks. Runs until cancelled.

        `container` returns the last known state of a container, given its id as described in
        `labels.side_container_id`.
        """
        await caught_up()
        if self._folder.path.exists():
            self._tasks = {**{path.name: None for path in self._folder.path.iterdir()}, **self._tasks}
        async with trio.open_nursery() as nursery:
            if self._written is not None:
                nursery.start_soon(self._watch_written_files, self._written, node_id)
            await self._follow_tasks(node_id, container)

    async def _watch_written_files(self, written: WrittenFiles, node_id: str) -> None:
        """Save the writes to files in memory, and report the writes that no replica uses any more."""
        reported: set[str] = set()
        is_idle = not written.root.exists()
        for turn in itertools.count():
            if is_idle:
                await self._has_copies.wait()
            await trio.sleep(_SAVE_S)
            try:
                async with self._lock:
                    await trio.to_thread.run_sync(self._save_copies)
                    if turn % _SAVES_PER_REVIEW == 0:
                        reported = await self._review_unused_copies(written, node_id, reported)
                        self._has_copies = trio.Event()
                        is_idle = not (self._copies or any(written.root.glob("*")))
            except OSError as error:
                log.warning("written_files_not_saved", reason=str(error))
                record_problem("written_files_not_saved", str(error), again_s=_SAVE_S * _SAVES_PER_REVIEW)

    async def _review_unused_copies(self, written: WrittenFiles, node_id: str, reported: set[str]) -> set[str]:
        """Report the unused copies that hold writes, end the reports that no longer apply, and return the others."""
        state, known = self._fsm.state, {task_id for task_id, _ in self._copies}
        # The files of these tasks have not been written yet, so it is unknown which copies they use.
        starting = {
            (task.app, task.slot)
            for task in state.list_node_tasks(node_id)
            if task.id not in known
            and not task.is_finished_job_attempt
            and state.specs[task.app, task.revision].has_kept_files
        }
        attached = {copy.content for each in self._copies.values() for copy in each.values()}
        unused = await trio.to_thread.run_sync(
            written.remove_unchanged, attached, lambda owner: (owner.app, owner.slot) in starting
        )
        current = set()
        for record, content in unused:
            # A stopped or deleted app gets its copies back when it returns to this node.
            if any(task.wanted and task.node_id for task in state.list_app_tasks(record.owner.app)):
                subject = f"{record.path} of {record.owner.app}, now in {content}"
                if subject not in reported:
                    log.warning("written_file_unused", app=record.owner.app, path=record.path, file=str(content))
                    record_problem("written_file_unused", "unused", subject=subject, again_s=math.inf)
                current.add(subject)
        for subject in reported - current:
            end_problem("written_file_unused", subject=subject)
        return current

    async def _follow_tasks(self, node_id: str, container: Callable[[str], ContainerState | None]) -> None:
        watch = self._fsm.watch
        while True:
            index, left = watch.index, False
            for task_id in list(self._tasks):
                try:
                    left |= await self._update_task_files(task_id, node_id, self._fsm.state, container)
                except Exception as error:
                    report_error(f"container {task_id}", error)
                    left = True
            with trio.move_on_after(_RETRY_S if left or self._signals else float("inf")):
                await watch.wait_until(partial(self._may_have_updates, index))
                await trio.sleep(_BATCH_S)

    def _may_have_updates(self, index: int) -> bool:
        return bool(self._tasks) and self._fsm.watch.index > index

    async def _update_task_files(
        self, task_id: str, node_id: str, state: State, container: Callable[[str], ContainerState | None]
    ) -> bool:
        """Update one task's files.

        Return whether the task must be checked again later, even if the cluster's state does not change.
        """
        if task_id in self._lent:
            return False
        task = state.tasks.get(task_id)
        if task is None or task.node_id != node_id or task.is_finished_job_attempt:
            ids = [_id(task_id, folder.name) for folder in (self._folder.path / task_id).glob("*")]
            if any(found is not None and found.status == "running" for found in map(container, ids)):
                return True
            await self._remove(task_id)
            return False
        # Do not use the resolved spec, which is a new object on each call if the task has per-replica volumes.
        spec = state.specs[task.app, task.revision]
        is_new = spec is not self._tasks.get(task_id)
        if is_new or trio.current_time() >= self._retry_at_s.get(task_id, float("inf")):
            await self._rewrite_changed_files(task_id, spec, is_new=is_new)
        for key in [key for key in self._signals if labels.get_parent_task_id(key[0]) == task_id]:
            await self._send_reload_signal(key, container(key[0]))
        return task_id in self._retry_at_s

    async def _rewrite_changed_files(self, task_id: str, spec: AppSpec, *, is_new: bool) -> None:
        self._tasks[task_id] = spec
        self._retry_at_s.pop(task_id, None)
        for settings in _list_container_settings(spec):
            if not self._get_container_folder(task_id, settings).exists():
                continue  # It is written before the container is created.
            try:
                changed = await self._write_planned_files(task_id, settings)
            except InvalidSpec as error:
                # For example, the node has not received the new key of a rotation yet.
                self._retry_at_s[task_id] = trio.current_time() + _RETRY_S
                if is_new:
                    log.warning("data_not_renewed", task=task_id, reason=str(error))
                record_problem("data_not_renewed", str(error), subject=spec.name, again_s=_RETRY_S)
                continue
            container_id = _id(task_id, _get_folder_name(settings))
            self._signals.update(((container_id, file.signal), None) for file in changed if file.signal)

    async def _send_reload_signal(self, key: tuple[str, str], container: ContainerState | None) -> None:
        """Send a reload signal to a running container. A stopped container reads the new files at its next start."""
        try:
            if container is not None and container.status == "running":
                await self._engine.kill(container.engine_id, signal=key[1])
        except (ContainerNotRunning, ContainerNotFound) as error:
            log.debug("signal_not_needed", container=key[0], reason=str(error))
        except EngineError as error:
            log.info("signal_delayed", container=key[0], signal=key[1], reason=str(error))
            return
        self._signals.pop(key, None)

    async def _remove(self, task_id: str) -> None:
        """Remove a task's files. Raises OSError, and keeps them, if the writes to them cannot be saved."""
        async with self._lock:
            if own := [key for key in self._copies if key[0] == task_id]:
                await trio.to_thread.run_sync(self._save_copies, lambda copy: task_id in copy.memory.parts)
            for key in own:
                del self._copies[key]
            self._tasks.pop(task_id, None)
            self._retry_at_s.pop(task_id, None)
            self._signals = {key: None for key in self._signals if labels.get_parent_task_id(key[0]) != task_id}
            is_last = not self._tasks

            def remove() -> None:
                files.remove(self._folder.path / task_id)
                if is_last:
                    self._folder.close()

            try:
                await trio.to_thread.run_sync(remove)
            except OSError as error:
                log.warning("data_not_removed", task=task_id, reason=str(error))
