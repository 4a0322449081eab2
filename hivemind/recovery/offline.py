"""Describes and backs up a stopped node's data-dir, or makes the node lead alone. All functions block.

They also work if entries of the log cannot be applied: the state is then that of all other entries.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.raft import offline
from consensus.raft.record import REGULAR, Entry
from consensus.raft.snapshot import Snapshot, SnapshotHeader, write_snapshot
from consensus.replica.failed_entry import FailedEntry
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.renewal import sign_again
from hivemind.peer.identity import Identity
from hivemind.recovery.lacks import Lack, list_lost_with_nodes
from runtime.peers.errors import CertificateInvalid, IdentityBroken, IdentityMissing


class Replay(Struct, frozen=True):
    """A copy of a node's replica, and the entries that it lacks because they cannot be applied."""

    fsm: StateMachine
    failed: list[FailedEntry]


class Description(Struct, frozen=True):
    """A stopped node.

    Attributes:
        summary: for people, by the names of its lines.
        failed: the entries of its log that cannot be applied.
        elsewhere: what only the other nodes of its cluster have.
    """

    summary: dict[str, Any]
    failed: list[FailedEntry]
    elsewhere: list[Lack]


def describe(data_dir: Path) -> Description:
    """Raises `backup_file.PROBLEMS`."""
    raft_dir = find_raft_dir(data_dir)
    about: dict[str, Any] = msgspec.to_builtins(offline.inspect(raft_dir))
    replayed = replay_entries(*offline.read(raft_dir))
    state = replayed.fsm.state
    summary = about | {
        "voters": ", ".join(about["voters"]),
        "cluster": "" if state.cluster is None else state.cluster.id,
        "nodes": len(state.nodes),
        "apps": len(state.apps),
        "tasks": len(state.tasks),
        "volumes": len(state.volumes),
        "failed_entries": [entry.index for entry in replayed.failed],
    }
    return Description(summary, replayed.failed, list(list_lost_with_nodes(state, [about["node_id"]])))


def back_up(data_dir: Path, file: Path) -> list[FailedEntry]:
    """Write the state at the end of the log to `file`. Returns the entries that it lacks.

    Raises `backup_file.PROBLEMS`.
    """
    raft_dir = find_raft_dir(data_dir)
    about, replayed = offline.inspect(raft_dir), replay_entries(*offline.read(raft_dir))
    header = SnapshotHeader(about.last_index, about.last_term, about.voters)
    write_snapshot(file, header, replayed.fsm.image()())
    return replayed.failed


def recover(data_dir: Path) -> Description:
    """See `consensus.raft.offline.make_sole_voter`. Raises `backup_file.PROBLEMS`."""
    # First, so that nothing changes if this version cannot read the state.
    replay(find_raft_dir(data_dir))
    offline.make_sole_voter(find_raft_dir(data_dir))
    return describe(data_dir)


def renew_certificate(data_dir: Path, now_s: float) -> Identity:
    """Give the node a new certificate, and return its identity. `now_s` is Unix time. Raises `backup_file.PROBLEMS`."""
    cluster = replay(find_raft_dir(data_dir)).state.cluster
    if cluster is None:
        raise ValueError(f"the log in {data_dir} has no cluster yet: start the daemon with --join and --token")
    try:
        identity = Identity.load(data_dir)
        identity = replace(identity, certificate_pem=sign_again(identity, cluster, now_s))
    except (IdentityBroken, IdentityMissing, CertificateInvalid) as error:
        raise ValueError(str(error)) from error
    identity.save(data_dir)
    return identity


def find_raft_dir(data_dir: Path) -> Path:
    """Return the folder of the log in `data_dir`, which may be that folder itself."""
    return data_dir / "raft" if (data_dir / "raft").is_dir() else data_dir


def replay(raft_dir: Path) -> StateMachine:
    """Return the replicated state at the end of the log. Raises `backup_file.PROBLEMS`."""
    return replay_entries(*offline.read(raft_dir)).fsm


def replay_entries(snapshot: Snapshot | None, entries: Iterable[Entry]) -> Replay:
    """Apply `entries` to the state of `snapshot`, and pass over those that fail.

    Raises:
        ValueError: the snapshot cannot be read, or it or an entry is of a newer version.
    """
    fsm, failed = StateMachine(), list[FailedEntry]()
    if snapshot is not None:
        fsm.load(snapshot.state)()
    for entry in entries:
        if entry.command[:1] == REGULAR:
            fsm.apply(entry.index, entry.command[1:])
        if fsm.failed_entry is not None:
            if fsm.failed_entry.is_newer:
                raise ValueError(fsm.fault)
            failed.append(fsm.failed_entry)
            fsm.pass_over_failed_entry()
    return Replay(fsm, failed)
