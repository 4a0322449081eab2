"""Exports a Raft node's applied state to a file, and replaces diverged state with another node's."""

from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from consensus.raft.interfaces import StateMachine
from consensus.raft.node_status import RaftNodeStatus

from .core import Core
from .errors import NotRunning
from .snapshot import SnapshotHeader, write_snapshot


class StateTransfer(RaftNodeStatus):
    """Base class of `RaftNode` that implements state export and replacement."""

    _fsm: StateMachine
    _data_dir: Path

    async def export_state(self, path: Path) -> SnapshotHeader:
        """Write the current state to `path`, as a snapshot file, while the node keeps running.

        Raises:
            NotRunning: the node does not run.
            ValueError: the state is damaged.
            OSError: the file cannot be written.
        """
        core = self._require_running_core()
        header, pieces = core.make_snapshot_header(), self._fsm.image()
        await trio.to_thread.run_sync(lambda: write_snapshot(path, header, pieces()))
        return header

    async def replace_state(self, receive: Callable[[int, Path], Awaitable[None]]) -> int:
        """Replace this node's diverged state, on disk and in memory, and return the new state's index.

        `receive(at_least, path)` must write another node's snapshot file, of index `at_least` or later, to `path`.
        Meanwhile the node appends entries but does not apply them. Do not call this on the leader, which must apply
        what it appends.

        Raises:
            NotRunning: the node is not running.
            StorageDamaged, ValueError: the received file cannot be used.
            OSError: the disk fails. Errors of `receive` are raised too.
        """
        core, path = self._require_running_core(), self._data_dir / "snapshot.replacing"
        core.applying_held = True
        try:
            await receive(core.last_applied, path)
            return await core.replace_state(path)
        finally:
            core.applying_held = False
            path.unlink(missing_ok=True)
            core.pump_soon()

    def _require_running_core(self) -> Core:
        if self._core is None:
            raise NotRunning(f"the log of node {self.node_id} does not run")
        return self._core
