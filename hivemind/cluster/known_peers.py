"""Stores the members' last known addresses on disk, so that nodes find each other after a full restart.

When all nodes start at the same time, there is no gossip yet. The Raft log also has the addresses, but a node applies
an entry only after a leader confirms that it is committed, and electing a leader requires reaching the other nodes.
"""

from collections.abc import Iterable
from pathlib import Path

import msgspec
import structlog
import trio

from consensus import atomic_files
from consensus.replica.state_machine import StateMachine

log = structlog.get_logger()

FILE = "known-peers.msgpack"
KnownPeer = tuple[str, str, int]
"""Node id, address, peer port."""

_decoder: msgspec.msgpack.Decoder[list[KnownPeer]] = msgspec.msgpack.Decoder(list[KnownPeer])


def load(data_dir: Path) -> list[KnownPeer]:
    """Load the stored peers. Return an empty list if the file is missing or unreadable, since it is only a hint."""
    try:
        return _decoder.decode((data_dir / FILE).read_bytes())
    except FileNotFoundError:
        return []
    except (OSError, msgspec.DecodeError) as error:
        log.warning("known_peers_unreadable", reason=str(error))
        return []


class KnownPeersWriter:
    """Rewrites the known-peers file whenever the addresses in the replicated state change.

    Args:
        at_start: the addresses to write first, until the replicated state has some.
    """

    def __init__(self, data_dir: Path, fsm: StateMachine, at_start: Iterable[KnownPeer]) -> None:
        self._path = data_dir / FILE
        self._fsm = fsm
        self._at_start = list(at_start)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the file up to date until cancelled. A failed write is logged, and retried at the next change."""
        await self._write(self._at_start)
        task_status.started()
        written = self._at_start
        while True:
            nodes = self._fsm.state.nodes
            peers = sorted((node.id, node.facts.address, node.facts.peer_port) for node in nodes.values())
            if peers and peers != written:
                await self._write(peers)
                written = peers
            await self._fsm.wait_for_change(nodes=nodes)

    async def _write(self, peers: list[KnownPeer]) -> None:
        if not peers:
            return
        try:
            await trio.to_thread.run_sync(atomic_files.write, self._path, msgspec.msgpack.encode(peers))
        except OSError as error:
            log.warning("known_peers_not_kept", reason=str(error))
