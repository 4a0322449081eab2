"""Detects diverged state machines by comparing fingerprints across nodes, and repairs them.

About every hundred log entries, each node records a fingerprint of its state (consensus/replica/state_machine.py). The
leader asks all live nodes for their fingerprint at its latest checkpoint. The fingerprint that most voters have is
correct; in a tie, the leader's is. A diverged node responds to API requests with 503 until it has installed another
node's state, first on disk and then in memory. A diverged leader first transfers leadership.

A node also replaces its state if, while writing a snapshot, it finds that its rows do not match the fingerprint of the
entries that produced them (consensus/replica/snapshot.py).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import structlog
import trio
from msgspec import Struct

from consensus.raft import RaftError, RaftNode
from consensus.replica.state_machine import StateMachine
from hivemind.peer.channel import PeerChannel
from hivemind.peer.stream import PeerStream
from runtime.peers.errors import PeerError, PeerRefusal
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

CHECKPOINT_SERVICE = "state.checkpoint"
WRONG_STATE_SERVICE = "state.doubt"
STATE_SERVICE = "state.take"
PERIOD_S = 10.0
LOCAL_PERIOD_S = 1.0
_RESPONSE_TIMEOUT_S = 5.0
_TRANSFER_TIMEOUT_S = 2.0
_RETRY_S = 1.0
_CHUNK_BYTES = 256 * 1024


class _DivergenceNotice(Struct, frozen=True):
    """A notice that this node's state is wrong at log index `index`.

    `source` is a node with the correct state, or None if none is known.
    """

    index: int
    source: str | None


class _StateRequest(Struct, frozen=True):
    """A request for the state as of log index `at_least` or later."""

    at_least: int


def find_diverged_nodes(fingerprints: Mapping[str, bytes], voters: Sequence[str], leader_id: str) -> dict[str, str]:
    """Map each node with a wrong fingerprint to a node that has the correct state.

    `fingerprints` is keyed by node id, and must include the leader.
    """
    votes = Counter(fingerprints[voter] for voter in voters if voter in fingerprints)
    most = max(votes.values(), default=0)
    right = fingerprints[leader_id]
    if votes[right] < most:
        right = min(fingerprint for fingerprint, count in votes.items() if count == most)
    sources = sorted(
        (node for node, fingerprint in fingerprints.items() if fingerprint == right),
        key=lambda node: node not in voters,
    )
    return {node: sources[0] for node, fingerprint in fingerprints.items() if fingerprint != right}


class StateDivergenceChecker:
    """Compares this node's state with the other nodes' states, and replaces it if it differs.

    Args:
        members: the ids of the live nodes.
        folder: holds the temporary snapshot files that are sent to other nodes.
    """

    def __init__(
        self,
        fsm: StateMachine,
        raft: RaftNode,
        channel: PeerChannel,
        *,
        members: Callable[[], Iterable[str]],
        folder: Path,
        period_s: float = PERIOD_S,
    ) -> None:
        self._fsm = fsm
        self._raft = raft
        self._channel = channel
        self._members = members
        self._folder = folder
        self._period_s = period_s
        self._checked = 0
        self._wrong: _DivergenceNotice | None = None
        self._replace = trio.Event()

    @property
    def state_unusable_reason(self) -> str | None:
        """The reason why this node's state must not be used to serve requests now, or None if it may be."""
        if self._wrong is None:
            return None
        return (
            f"the state of node {self._raft.node_id} at index {self._wrong.index} differs from the other nodes' state;"
            " it is being replaced"
        )

    def replace_damaged_state(self, reason: str) -> None:
        """Log that this node has found its own state damaged, and start replacing the state."""
        log.critical("state_damaged", node=self._raft.node_id, reason=reason)
        self._start_state_replacement(_DivergenceNotice(self._fsm.index, None))

    def _start_state_replacement(self, wrong: _DivergenceNotice) -> None:
        if self._wrong is None:
            self._wrong = wrong
            self._replace.set()

    async def run(self) -> None:
        """Compare the nodes' states while this node leads, and replace this node's state whenever it is wrong."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._replace_state_when_diverged)
            while True:
                await trio.sleep(self._period_s)
                if self._raft.is_leader and self._wrong is None:
                    await self._compare_fingerprints()

    async def _compare_fingerprints(self) -> None:
        index = max(self._fsm.checkpoints, default=0)
        if index <= self._checked:
            return
        own = self._fsm.checkpoints[index]
        fingerprints: dict[str, bytes] = {}
        async with trio.open_nursery() as nursery:
            for node_id in set(self._members()) - {self._raft.node_id}:
                nursery.start_soon(self._ask, node_id, index, fingerprints)
        fingerprints[self._raft.node_id] = own
        self._checked = index
        for node_id, source in find_diverged_nodes(fingerprints, self._raft.voters, self._raft.node_id).items():
            log.critical("state_differs", node=node_id, index=index, source=source)
            if node_id == self._raft.node_id:
                self._start_state_replacement(_DivergenceNotice(index, source))
            else:
                await self._notify_diverged_node(node_id, _DivergenceNotice(index, source))

    async def _ask(self, node_id: str, index: int, fingerprints: dict[str, bytes]) -> None:
        try:
            fingerprint = await self._channel.call(node_id, CHECKPOINT_SERVICE, index, timeout_s=_RESPONSE_TIMEOUT_S)
        except PeerError as error:
            log.debug("checkpoint_not_answered", node=node_id, reason=str(error))
            return
        if isinstance(fingerprint, bytes):
            fingerprints[node_id] = fingerprint

    async def _notify_diverged_node(self, node_id: str, wrong: _DivergenceNotice) -> None:
        try:
            body = msgspec.to_builtins(wrong)
            await self._channel.call(node_id, WRONG_STATE_SERVICE, body, timeout_s=_RESPONSE_TIMEOUT_S)
        except PeerError as error:
            log.warning("doubt_not_told", node=node_id, reason=str(error))

    async def serve_fingerprint_at_index(self, peer: str, body: Any) -> bytes | None:
        """Return this node's fingerprint at the log index in `body`, after applying it, or None if there is none."""
        if not isinstance(body, int):
            raise PeerRefusal("invalid", "expected an index")
        with trio.move_on_after(_RESPONSE_TIMEOUT_S):
            await self._fsm.watch.wait_for(body)
        # A state that is about to be replaced must not have a vote.
        return None if self._wrong is not None else self._fsm.checkpoints.get(body)

    async def serve_divergence_notice(self, peer: str, body: Any) -> None:
        """Handle the leader's notice that this node's state is wrong."""
        await trio.lowlevel.checkpoint()
        wrong = msgspec.convert(body, _DivergenceNotice)
        log.critical("state_differs", node=self._raft.node_id, index=wrong.index, told_by=peer, source=wrong.source)
        self._start_state_replacement(wrong)

    async def serve_state_snapshot(self, peer: str, request: Any, stream: PeerStream) -> None:
        """Stream this node's state to a peer as a snapshot file."""
        wanted = msgspec.convert(request, _StateRequest)
        if self._wrong is not None:
            raise PeerRefusal("unavailable", "this node's own state is wrong")
        with trio.move_on_after(_RESPONSE_TIMEOUT_S) as scope:
            await self._raft.wait_applied(wanted.at_least)
        if scope.cancelled_caught:
            raise PeerRefusal("unavailable", f"this node has not applied entry {wanted.at_least} yet")
        path = self._folder / f"state.for-{peer}"
        try:
            await self._raft.export_state(path)
            async with await trio.open_file(path, "rb") as file:
                while data := await file.read(_CHUNK_BYTES):
                    await stream.send(data)
        finally:
            path.unlink(missing_ok=True)

    async def _replace_state_when_diverged(self) -> None:
        while True:
            await self._replace.wait()
            attempt = 0
            while self._wrong is not None:
                for source in self._list_state_sources(self._wrong):
                    if await self._replace_state_from(source):
                        break
                else:
                    attempt += 1
                    log.error("state_not_replaced", attempt=attempt, reason="no other node could send its state")
                    record_problem("state_not_replaced", "no other node could send its state")
                    await trio.sleep(_RETRY_S)
            self._replace = trio.Event()

    def _list_state_sources(self, wrong: _DivergenceNotice) -> list[str]:
        first = [wrong.source, self._raft.leader_id, *self._raft.voters]
        own = self._raft.node_id
        return list(dict.fromkeys(node for node in first if node is not None and node != own))

    async def _replace_state_from(self, source: str) -> bool:
        try:
            if self._raft.is_leader:
                await self._raft.transfer_leadership(timeout_s=_TRANSFER_TIMEOUT_S)

            async def receive(at_least: int, path: Path) -> None:
                request = {"at_least": at_least}
                async with (
                    self._channel.open_stream(source, STATE_SERVICE, request) as stream,
                    await trio.open_file(path, "wb") as file,
                ):
                    while data := await stream.receive():
                        await file.write(data)

            index = await self._raft.replace_state(receive)
        except (RaftError, PeerError, OSError, ValueError) as error:
            log.warning("state_not_taken", source=source, reason=str(error))
            return False
        self._wrong = None
        log.warning("state_replaced", node=self._raft.node_id, index=index, source=source)
        return True
