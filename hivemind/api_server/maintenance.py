"""Cluster maintenance operations for the API: leadership transfer, and backups of the replicated state.

A backup is a checksummed snapshot file (consensus/raft/snapshot.py) at one log index. Encrypted secrets stay encrypted.
"""

import errno
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from api.interfaces.maintenance import LeadershipKept, LeaveRefused
from consensus.log.errors import StorageFull, Unavailable
from consensus.raft import NotLeader, RaftError, RaftNode
from hivemind.lifecycle import leaving
from hivemind.peer.channel import PeerChannel
from runtime.container_access import NodeUnreachable
from runtime.peers.errors import PeerError, PeerRefusal

TRANSFER_SERVICE = "raft.transfer"
_TRANSFER_TIMEOUT_S = 3.0
_ELECTION_TIMEOUT_S = 3.0
_ELECTION_FLUSHES = 6
"""The number of disk syncs in an election.

The successor persists its vote, and a voter persists the term and then its vote. Each of these takes two syncs.
"""
_CALL_TIMEOUT_S = _TRANSFER_TIMEOUT_S + _ELECTION_TIMEOUT_S + 1.0
_CHUNK_BYTES = 64 * 1024


class ClusterMaintenance:
    """Implements leadership transfer and state backups for the API.

    `folder` holds a backup's temporary file while it is sent.
    """

    def __init__(self, raft: RaftNode, channel: PeerChannel, *, folder: Path) -> None:
        self._raft = raft
        self._channel = channel
        self._folder = folder

    async def transfer_leadership(self, to: str | None) -> str:
        """Ask the leader, which may be another node, to transfer leadership. Return the new leader's ID.

        See ClusterMaintenance.
        """
        leader_id = self._raft.leader_id
        if leader_id is None:
            raise Unavailable("the cluster has no leader now")
        timeout_s = _CALL_TIMEOUT_S + 2 * _ELECTION_FLUSHES * self._raft.flush_duration_s
        try:
            leader = await self._channel.call(leader_id, TRANSFER_SERVICE, to, timeout_s=timeout_s)
        except PeerRefusal as error:
            if error.code == "conflict":
                raise LeadershipKept(error.message) from error
            raise Unavailable(error.message) from error
        except PeerError as error:
            raise Unavailable(str(error)) from error
        return str(leader)

    async def ask_node_to_leave(self, node_id: str) -> None:
        try:
            await self._channel.call(node_id, leaving.SERVICE, None, timeout_s=leaving.CALL_TIMEOUT_S)
        except PeerRefusal as error:
            raise LeaveRefused(error.message) from error
        except PeerError as error:
            raise NodeUnreachable(str(error)) from error

    async def serve_leadership_transfer(self, peer: str, body: Any) -> str:
        """Handle `transfer_leadership` on the leader. Registered as the peer service `TRANSFER_SERVICE`."""
        own, voters = self._raft.node_id, self._raft.voters
        if body is not None and body == self._raft.leader_id:
            raise PeerRefusal("conflict", f"node {body} is already the leader")
        if body is not None and body not in voters:
            raise PeerRefusal("conflict", f"node {body} is not a voter; expected one of {', '.join(voters)}")
        if voters == (own,):
            raise PeerRefusal("conflict", f"node {own} is the only voter: no other node can be the leader")
        try:
            await self._raft.transfer_leadership(body, timeout_s=_TRANSFER_TIMEOUT_S)
        except NotLeader as error:
            raise PeerRefusal("unavailable", str(error)) from error
        except RaftError as error:
            raise PeerRefusal("unavailable", f"the leadership was not handed over: {error}") from error
        seen = self._raft.leadership
        with trio.move_on_after(_ELECTION_TIMEOUT_S + _ELECTION_FLUSHES * self._raft.flush_duration_s):
            while seen.leader_id is None:
                seen = await self._raft.wait_leadership_change(seen)
            return seen.leader_id
        raise PeerRefusal("unavailable", "no new leader was elected yet")

    @asynccontextmanager
    async def stream_state_backup(self) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream a backup of this node's copy of the replicated state. See ClusterMaintenance."""
        path = trio.Path(self._folder / f"backup.{secrets.token_hex(4)}")
        try:
            try:
                await self._raft.export_state(Path(path))
                file = await path.open("rb")
            finally:
                await path.unlink(missing_ok=True)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise StorageFull("this node's disk has too little free space for the backup") from error
            raise Unavailable(f"the backup failed: {error}") from error
        except (RaftError, ValueError) as error:
            raise Unavailable(f"the backup failed: {error}") from error
        async with file:
            yield _FileChunkIterator(file)


class _FileChunkIterator(AsyncIterator[bytes]):
    def __init__(self, file: Any) -> None:
        self._file = file

    async def __anext__(self) -> bytes:
        if data := await self._file.read(_CHUNK_BYTES):
            return bytes(data)
        raise StopAsyncIteration
