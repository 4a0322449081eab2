"""Raft log compaction: takes snapshots, and installs snapshots received from the leader.

Compaction keeps the most recent entries and does not block the event loop. Snapshots are checked for corruption. The
event loop captures the state, and a worker thread encodes and writes it.

Stock PySyncObj drops the whole journal at the next start if the snapshot is newer than the journal's first entry, and
so loses acknowledged entries. It starts empty if the snapshot cannot be read, and it blocks or forks to write one.
"""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import structlog
import trio

from consensus.raft.pysyncobj_adapter import SyncObjBase
from consensus.raft.pysyncobj_types import Message, Node

from .errors import StorageDamaged
from .snapshot import SnapshotHeader, make_snapshot_base_entry, read_snapshot
from .snapshot_store import IncomingSnapshot

_log = structlog.get_logger()


async def _free_old_state_in_chunks(replaced: Iterable[object]) -> None:
    """Free a replaced state in chunks, yielding to the event loop after each."""
    for _ in replaced:
        await trio.lowlevel.checkpoint()


class Compaction(SyncObjBase):
    """Mixin that takes snapshots, and receives and installs the leader's. `Replication` sends them."""

    def __init__(self, **parts: Any) -> None:
        self.snapshot_lock: AbstractAsyncContextManager[Any] = trio.Lock()
        self.in_thread: Callable[..., Awaitable[Any]] = trio.to_thread.run_sync
        self._receiving: IncomingSnapshot | None = None
        self._installing = False
        self._making = False
        self.start_soon: Callable[..., None] | None = None
        """Starts a background task in `RaftNode`'s nursery. None until the node runs."""
        self.image_failed: Callable[[str], None] = lambda reason: None
        """Called if the state machine finds its state corrupt while taking a snapshot."""
        super().__init__(**parts)

    def compact_if_due(self) -> None:
        """Begin a snapshot if enough entries were applied since the last one, or if the log is large."""
        if self._making or self._installing or self.start_soon is None:
            return
        applied, settings = self.last_applied, self.settings
        fresh = applied - max(self.snapshots.index, self.journal.first.index)
        full = self.journal.size_bytes >= settings.snapshot_after_bytes and fresh > 0
        if fresh >= settings.snapshot_after_entries or full:
            self.compact_now()

    def compact_now(self) -> None:
        """Begin a snapshot of the current state."""
        assert self.start_soon is not None
        self._making = True
        self.start_soon(self._write_snapshot_and_compact, self.make_snapshot_header(), self.fsm.image())

    def make_snapshot_header(self) -> SnapshotHeader:
        """Return the header for a snapshot of the currently applied state."""
        applied = self.last_applied
        return SnapshotHeader(applied, self.journal.entry_at(applied).term, self.voter_history.at(applied))

    async def _write_snapshot_and_compact(self, header: SnapshotHeader, pieces: Callable[[], Iterable[bytes]]) -> None:
        try:
            async with self.snapshot_lock:
                if header.index <= self.snapshots.index:
                    return
                await self.in_thread(self.snapshots.write, header, pieces)
                self.snapshots.header = header
                self._drop_compacted_entries(header.index)
        except OSError as error:
            _log.error("raft_snapshot_failed", node_id=self.node_id, error=str(error))
            return
        except ValueError as error:
            _log.critical("raft_snapshot_refused", node_id=self.node_id, error=str(error))
            self.image_failed(str(error))
            return
        finally:
            self._making = False
        self.pump_soon()
        _log.info("raft_snapshot_made", node_id=self.node_id, index=header.index)

    def _drop_compacted_entries(self, index: int) -> None:
        """Drop the entries that the snapshot covers, except a tail for followers that are slightly behind."""
        log, keep = self.journal, index
        spare_bytes = self.settings.snapshot_after_bytes // 4
        lowest = max(log.first.index, index - self.settings.tail_entries_kept)
        while keep > lowest and (spare_bytes := spare_bytes - len(log.entry_at(keep).command)) > 0:
            keep -= 1
        log.deleteEntriesTo(keep - log.first.index)
        self.voter_history.compact(keep)

    def on_snapshot_chunk(self, node: Node, message: Message) -> None:
        """Store the leader's chunk, and install the snapshot after the last one."""
        # A chunk verifies no log entries, so ignore its commit index.
        self.follow_leader(node, message, 0)
        if self._installing:
            return
        index = message["snapshot"]
        if index <= self.last_applied:
            self._acknowledge_chunk(node, message, offset=0, done=True)
            return
        try:
            receiving = self._write_chunk(index, message)
        except OSError as error:
            _log.error("raft_snapshot_failed", node_id=self.node_id, error=str(error))
            self._discard_incoming_snapshot()
            return
        if not receiving.is_complete:
            self._acknowledge_chunk(node, message, offset=receiving.offset, done=False)
        elif self.start_soon is not None:
            self._installing = True
            self.start_soon(self._install_received_snapshot, receiving, node, message)

    def _write_chunk(self, index: int, message: Message) -> IncomingSnapshot:
        """Write a chunk to the incoming snapshot.

        Raises `OSError` if the disk is full. The leader resends the chunk later.
        """
        receiving = self._receiving
        if receiving is None or receiving.index != index or receiving.size_bytes != message["size"]:
            self._discard_incoming_snapshot()
            receiving = self._receiving = self.snapshots.begin_receiving(index, message["size"])
        receiving.write(message["offset"], message["data"])
        return receiving

    def _acknowledge_chunk(self, node: Node, message: Message, *, offset: int, done: bool) -> None:
        answer = {"type": "snapshot_answer", "snapshot": message["snapshot"], "offset": offset, "done": done}
        self.transport.send(node, answer | {"exchange": message["exchange"]})

    def _discard_incoming_snapshot(self) -> None:
        receiving, self._receiving = self._receiving, None
        if receiving is not None:
            receiving.close()

    async def _install_received_snapshot(self, receiving: IncomingSnapshot, node: Node, message: Message) -> None:
        term = self.term
        try:
            async with self.snapshot_lock:
                snapshot = await self.in_thread(self.snapshots.install, receiving)
                replaced = self._switch_to_snapshot(
                    snapshot.header, await self.in_thread(self.fsm.load, snapshot.state)
                )
        except StorageDamaged as error:
            _log.warning("raft_snapshot_damaged_on_the_way", node_id=self.node_id, error=str(error))
            return
        except OSError as error:
            _log.error("raft_snapshot_failed", node_id=self.node_id, error=str(error))
            return
        finally:
            self._discard_incoming_snapshot()
            self._installing = False
        if self.term == term:
            self.durability.call_when_durable(lambda: self._acknowledge_chunk(node, message, offset=0, done=True))
        self.pump_soon()
        await _free_old_state_in_chunks(replaced)

    async def replace_state(self, path: Path) -> int:
        """Replace the state and the stored snapshot with the snapshot file `path`, and return its index.

        The caller must set `applying_held` meanwhile.

        Raises:
            StorageDamaged, ValueError: the file cannot be read, or is older than the state. Nothing was changed.
        """
        async with self.snapshot_lock:
            snapshot = await self.in_thread(read_snapshot, path)
            index: int = snapshot.header.index
            if index < self.last_applied:
                raise ValueError(f"the state is of index {index}, but {self.last_applied} is applied here")
            put_in_place = await self.in_thread(self.fsm.load, snapshot.state)
            await self.in_thread(self.snapshots.install_validated_file, path)
            replaced = self._switch_to_snapshot(snapshot.header, put_in_place, replacing=True)
        await _free_old_state_in_chunks(replaced)
        return index

    def _switch_to_snapshot(
        self, header: SnapshotHeader, put_in_place: Callable[[], Iterable[object]], *, replacing: bool = False
    ) -> Iterable[object]:
        """Switch to a snapshot that is already on disk, keeping the log entries that follow it.

        Returns the chunks of the replaced state, for the caller to free.
        """
        log = self.journal
        self.snapshots.header = header
        if header.index <= self.last_applied and not replacing:
            return ()
        replaced = put_in_place()
        self.last_applied = header.index
        self.commit_index = max(self.commit_index, header.index)
        if log.has_index(header.index) and log.entry_at(header.index).term == header.term:
            log.deleteEntriesTo(header.index - log.first.index)
            self.voter_history.compact(header.index)
        else:
            log.reset(make_snapshot_base_entry(header))
            self.voter_history.reset_to_snapshot(header.index, header.voters)
            self.sync_peers_with_voter_set()
        self.committed_voters_index, self.committed_voters = header.index, header.voters
        self.fail_skipped_proposals(header.index)
        _log.info("raft_snapshot_installed", node_id=self.node_id, index=header.index)
        return replaced
