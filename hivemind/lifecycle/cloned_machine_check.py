"""Keeps a cloned machine out of the cluster while another machine runs with the same node identity.

Members detect duplicates during each connection's handshake (`hivemind.cluster.duplicate_identity`). Before a starting
daemon listens, votes or starts a container, it performs this handshake with the members and with its own previous
address. A rejection is recorded in a file, so that the clone cannot take over when the original restarts.
"""

import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import NoReturn

import structlog
import trio

from consensus import atomic_files
from hivemind.cluster.duplicate_identity import PROBE_TIMEOUT_S, describe_duplicate
from hivemind.lifecycle.errors import StartupError
from hivemind.peer.client import check_peer_accepts_daemon
from hivemind.peer.current_identity import CurrentTlsIdentity
from hivemind.peer.identity import Identity
from hivemind.peer.join_client import identify_peer
from hivemind.peer.messages import Claim
from membership import Address
from runtime.peers.errors import NameInUse, NodeDuplicated, PeerError, PeerUntrusted

log = structlog.get_logger()

FILE = Path("membership/duplicate")
_MAX_MEMBERS = 5
_MOVED_TIMEOUT_S = PROBE_TIMEOUT_S + 2.0
_UNMOVED_TIMEOUT_S = 1.0
"""Timeout of the check for a duplicate identity, if the node's address is unchanged.

It is short, because a restarted daemon must renew its leases. The members also check its later connections.
"""
_REMAINING_PEERS_TIMEOUT_S = 0.1
"""How long a daemon whose address is unchanged waits for the remaining members after the first accepts it."""
_RETRY_S = 1.0


async def refuse_start_if_cloned(
    identity: Identity, claim: Claim, data_dir: Path, nodes: Mapping[str, Address]
) -> None:
    """Refuse to start if another daemon has this node's identity, or had it at an earlier start.

    Call this before the daemon starts listening.

    Args:
        nodes: the members to ask, in order of preference, and this node's last known address.

    Raises:
        StartupError: this daemon is a clone.
    """
    recorded = await trio.to_thread.run_sync(_read_duplicate_marker, data_dir)
    while True:
        # A known clone still contacts the members, so that the alert is raised again for as long as the clone exists.
        refusal = await _ask_peers_if_identity_in_use(identity, claim, nodes)
        if isinstance(refusal, NodeDuplicated):
            await exit_as_duplicate(data_dir, refusal.reason)
        if recorded is not None:
            raise StartupError(
                _explain_duplicate(data_dir, f"at an earlier start, this daemon was refused: {recorded}")
            )
        if refusal is None:
            return
        log.warning("name_in_use", reason=refusal.reason, action="waiting for the cluster to decide")
        await trio.sleep(_RETRY_S)


async def _ask_peers_if_identity_in_use(
    identity: Identity, claim: Claim, nodes: Mapping[str, Address]
) -> NameInUse | None:
    """Handshake with the nodes, and return the most definitive rejection, or None if there is none."""
    refusals: list[NameInUse] = []
    trust, former = CurrentTlsIdentity(identity), nodes.get(identity.node_id)
    has_moved = former != claim.address

    async def ask(node_id: str, address: Address) -> None:
        try:
            await check_peer_accepts_daemon(trust, node_id, address, claim)
            is_original = node_id == identity.node_id  # An older version accepts its clone.
        except NameInUse as refusal:
            refusals.append(refusal)
            return
        except PeerUntrusted:
            is_original = node_id == identity.node_id and await _peer_has_own_private_key(identity, address)
        except PeerError:
            return
        else:
            if not has_moved:
                scope.deadline = min(scope.deadline, trio.current_time() + _REMAINING_PEERS_TIMEOUT_S)
        if is_original:
            refusals.append(NodeDuplicated(node_id, describe_duplicate(node_id, address, claim.address)))

    members = [each for each in nodes if each != identity.node_id][:_MAX_MEMBERS]
    with trio.move_on_after(_MOVED_TIMEOUT_S if has_moved else _UNMOVED_TIMEOUT_S) as scope:
        async with trio.open_nursery() as nursery:
            for node_id in members if former is None else [identity.node_id, *members]:
                nursery.start_soon(ask, node_id, nodes[node_id])
    return max(refusals, key=lambda each: isinstance(each, NodeDuplicated), default=None)


async def _peer_has_own_private_key(identity: Identity, address: Address) -> bool:
    """Return whether the daemon at `address` has this node's private key, as proven by TLS.

    This recognizes the original machine when this one is an old snapshot whose certificate has expired.
    """
    try:
        met = await identify_peer(address, node_id=identity.node_id)
    except PeerError:
        return False
    return met.certificate.public_key() == identity.certificate.public_key()


async def exit_as_duplicate(data_dir: Path, fact: str) -> NoReturn:
    """Record that this daemon was rejected as a duplicate, and raise `StartupError`."""
    await trio.to_thread.run_sync(_write_duplicate_marker, data_dir, fact)
    raise StartupError(_explain_duplicate(data_dir, fact))


def _explain_duplicate(data_dir: Path, fact: str) -> str:
    return (
        f"{fact}. If {data_dir} is a copy, empty it to join as a new node. To use this machine instead, shut the other"
        f" one down permanently, and run `hivemind admin readmit --from {shlex.quote(str(data_dir))}`"
    )


def _read_duplicate_marker(data_dir: Path) -> str | None:
    try:
        return (data_dir / FILE).read_text(errors="replace").strip()
    except FileNotFoundError:
        return None


def _write_duplicate_marker(data_dir: Path, fact: str) -> None:
    if _read_duplicate_marker(data_dir) != fact:
        (data_dir / FILE).parent.mkdir(mode=0o700, exist_ok=True)
        atomic_files.write(data_dir / FILE, f"{fact}\n".encode())


def readmit(data_dir: Path) -> bool:
    """Clear a recorded rejection, so that the next daemon may try again. Return False if there was none.

    Does blocking I/O, and may raise `OSError`.
    """
    if _read_duplicate_marker(data_dir) is None:
        return False
    (data_dir / FILE).unlink()
    return True
