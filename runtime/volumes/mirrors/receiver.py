"""The mirror's side of volume replication: receives rounds (consistent sets of snapshots) from a writer."""

import errno
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
import structlog
import trio

from consensus.store.state import State
from runtime.peers.channel import PeerStream
from runtime.peers.errors import PeerError
from runtime.peers.framing import FrameError
from runtime.volumes.mirrors.btrfs_processes import ProgramFailed, start_receive
from runtime.volumes.mirrors.lag_clock import advance_stamp, read_stamp
from runtime.volumes.mirrors.pool_health import PoolHealth
from runtime.volumes.mirrors.store import MirrorStore, StoredRound, lock_folder
from runtime.volumes.mirrors.wire import SLICE_BYTES, Follow, Offer, Part, ReplicationStream, Reply, SliceEnd
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import PoolUnavailable

log = structlog.get_logger()

_MIN_FREE_BYTES = 2 * SLICE_BYTES
"""Free space required before each slice (part of a snapshot's stream). Replicas must not take the last space from
volumes that are written on this node.
"""
_MAX_UNSYNCED_SLICES = 8
"""Limits the dirty pages of a large transfer, which would delay the fsyncs of Raft and of apps."""


class _Refused(Exception):
    """The sender is not the group's writer in this node's state, or its round is unusable."""


class ReplicationReceiver:
    """Receives replication streams, and records each complete round.

    `state` returns the local cluster state. `is_following` returns whether this node still follows a group's writer,
    which ends once a failover has used this node's data; see `Promises.is_following`.
    """

    def __init__(
        self,
        node_id: str,
        state: Callable[[], State],
        store: MirrorStore,
        health: PoolHealth,
        is_following: Callable[[str, int], bool],
    ) -> None:
        self._is_following = is_following
        self._node_id = node_id
        self._state = state
        self._store = store
        self._health = health
        self._unsynced_slices = 0

    async def serve(self, peer: str, body: Any, stream: PeerStream) -> None:
        """Handle a `wire.SERVICE` stream until it ends, or until another stream for the same volumes starts."""
        wire = ReplicationStream(stream)
        # The writer detects and reports a broken connection itself.
        with suppress(PeerError, FrameError):
            try:
                follow = msgspec.convert(body, Follow)
                self._require_sender_is_writer(peer, follow)
                async with self._store.take_ownership(follow.keys.values()):
                    await self._receive_rounds(peer, follow, wire)
            except (_Refused, OSError, PoolUnavailable, msgspec.ValidationError) as error:
                blames_stream = isinstance(error, ProgramFailed) and error.blames_stream
                problem = str(error).removeprefix(f"[Errno {errno.ENOSPC}] ")
                await wire.send(Reply(stamp=read_stamp(), problem=problem, blames_stream=blames_stream))

    def _require_sender_is_writer(self, peer: str, follow: Follow) -> None:
        group = self._state().volume_groups.get(follow.group)
        if group is None or (group.writer, group.epoch, group.keys) != (peer, follow.epoch, follow.keys):
            raise _Refused(f"node {peer} is not known as the writer of these volumes")
        if self._node_id not in group.mirror_ids:
            raise _Refused("this node is not assigned a replica")

    async def _receive_rounds(self, peer: str, follow: Follow, wire: ReplicationStream) -> None:
        self._require_sender_is_writer(peer, follow)
        await self._store.open()
        held = {key: await self._store.prune_partial_and_list(key) for key in follow.keys.values()}
        while True:
            rounds = [self._store.get_round(key) for key in held]
            is_current = all(each is not None and each.epoch == follow.epoch for each in rounds)
            is_binding = self._is_following(follow.group, follow.epoch)
            damaged = self._list_keys_to_rebuild(follow)
            await wire.send(
                Reply(stamp=read_stamp(), held=held, is_current=is_current, is_binding=is_binding, damaged=damaged)
            )
            offer = await wire.receive(Offer)
            self._require_sender_is_writer(peer, follow)
            try:
                with self._health.track_rebuild([name for name, key in follow.keys.items() if key in offer.rebuilt]):
                    await self._receive_snapshots(offer, held, wire)
                    await self._verify_rebuilt_replicas(offer, wire)
                    self._require_sender_is_writer(peer, follow)
                    held = await self._record_received_round(follow, offer, held)
            except Exception:
                # Whatever the cause, free the space of the partial round. `serve` reports the error.
                await self._remove_partial_round(follow)
                raise

    def _list_keys_to_rebuild(self, follow: Follow) -> frozenset[str]:
        group = self._state().volume_groups.get(follow.group)
        return frozenset(() if group is None else (group.keys[name] for name in self._health.list_due_rebuilds(group)))

    async def _verify_rebuilt_replicas(self, offer: Offer, wire: ReplicationStream) -> None:
        """Verify full copies by reading them back from disk, before they replace damaged replicas."""
        for part in offer.parts:
            if part.key in offer.rebuilt:
                snapshot = self._store.get_folder(part.key) / part.snapshot
                report = Reply(stamp=read_stamp(), is_verifying=True)
                if await self._health.find_damage(snapshot, keep_alive=partial(wire.send, report)) is not None:
                    raise OSError("the new replica is damaged, too")

    async def _receive_snapshots(self, offer: Offer, held: dict[str, list[str]], wire: ReplicationStream) -> None:
        if sorted(part.key for part in offer.parts) != sorted(held):
            raise _Refused("the sync and the group have different volumes")
        if any(part.is_sent == (part.snapshot in held[part.key]) for part in offer.parts):
            raise _Refused("the writer expects other snapshots on this node")
        sent = [part for part in offer.parts if part.is_sent]
        for part in sent:
            await self._receive_snapshot(part, wire)
        if sent:
            await self._sync()

    async def _sync(self) -> None:
        slices = self._unsynced_slices
        await self._store.sync(trio.current_time())
        self._unsynced_slices = max(0, self._unsynced_slices - slices)

    async def _receive_snapshot(self, part: Part, wire: ReplicationStream) -> None:
        folder = self._store.get_folder(part.key)
        with lock_folder(folder) as lock:
            async with start_receive(folder, lock) as program:
                is_last = False
                while not is_last:
                    lack = await self._ensure_free_space()
                    self._unsynced_slices += 1
                    if lack is not None:
                        # The slice is already in flight, and the writer reads a reply only after sending it, so discard
                        # it.
                        program.socket.shutdown(trio.socket.SHUT_WR)
                    took_all = await wire.receive_slice(program.socket)
                    is_last = (await wire.receive(SliceEnd)).is_last
                    if lack is not None:
                        raise lack
                    if is_last or not took_all:
                        await program.finish()
                        info = await self._store.run_blocking(btrfs.read_info, folder / part.snapshot)
                        if not (is_last and info.read_only and info.received_uuid == part.uuid):
                            raise _Refused("`btrfs receive` exited before the snapshot was complete")
                    await wire.send(Reply(stamp=read_stamp()))

    async def _ensure_free_space(self) -> OSError | None:
        """Make space in the pool for the next slice. Return the error if that fails, otherwise None."""
        # btrfs counts data as used only after a commit.
        if self._unsynced_slices < _MAX_UNSYNCED_SLICES:
            with suppress(OSError):
                await self._store.pool.ensure_free_space(_MIN_FREE_BYTES + self._unsynced_slices * SLICE_BYTES)
                return None
        try:
            await self._sync()
            await self._store.pool.ensure_free_space(_MIN_FREE_BYTES)
        except OSError as error:
            return error
        return None

    async def _record_received_round(
        self, follow: Follow, offer: Offer, held: dict[str, list[str]]
    ) -> dict[str, list[str]]:
        """Record a round whose snapshots are durable, delete those that it replaces, and return the remaining ones."""
        volumes = {key: volume for volume, key in follow.keys.items()}
        since = advance_stamp(offer.stamp, offer.after_s)
        rounds = {
            part.key: StoredRound(
                volume=volumes[part.key],
                epoch=follow.epoch,
                id=offer.round,
                snapshot=part.snapshot,
                since=since,
                data_at_s=offer.data_at_s,
            )
            for part in offer.parts
        }
        earlier = [self._store.get_round(key) for key in rounds]
        if all(each is not None and (each.id, each.epoch) == (offer.round, follow.epoch) for each in earlier):
            self._store.refresh_round_timestamps(rounds)
            return held
        intact = {key: names if key not in offer.rebuilt else [] for key, names in held.items()}
        kept = {
            key: [*(name for name in intact[key] if name in offer.keep and name != new.snapshot), new.snapshot]
            for key, new in rounds.items()
        }
        await self._store.record(rounds, kept)
        for key, names in kept.items():
            await self._store.prune(key, names)
        return kept

    async def _remove_partial_round(self, follow: Follow) -> None:
        """Free the space of a failed round now, since the writer may not come back and the pool may be full."""
        try:
            for key in follow.keys.values():
                await self._store.prune_partial_and_list(key)
        except OSError as error:
            log.warning("unfinished_copy_not_removed", volumes=sorted(follow.keys), reason=str(error))
