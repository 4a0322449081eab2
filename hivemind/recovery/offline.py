"""Offline tools for a stopped node's data directory: inspect it, back it up, or make it the only voter.

All functions block. They work even if some Raft log entries cannot be applied, by skipping those entries.
"""

import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus import clock
from consensus.commands import StartEpoch
from consensus.log import entry as log_entry
from consensus.log.feature_levels import RECOVERY_EPOCHS
from consensus.raft import offline_tools
from consensus.raft.log_record import REGULAR, Entry
from consensus.raft.snapshot import Snapshot, SnapshotHeader, write_snapshot
from consensus.replica.failed_entry import FailedEntry
from consensus.replica.state_machine import StateMachine
from hivemind.credentials.certificate_renewal import reissue_certificate
from hivemind.peer.identity import Identity
from hivemind.recovery.missing_resources import MissingResource, list_resources_lost_with_nodes
from runtime.peers.errors import CertificateInvalid, IdentityBroken, IdentityMissing


class ReplayResult(Struct, frozen=True):
    """The result of replaying a node's Raft log: the state machine, and the entries that could not be applied."""

    fsm: StateMachine
    failed: list[FailedEntry]


class StoppedNodeReport(Struct, frozen=True):
    """A report on a stopped node.

    Attributes:
        summary: values for display, keyed by their labels.
        failed: the log entries that cannot be applied.
        elsewhere: the resources that exist only on the cluster's other nodes.
    """

    summary: dict[str, Any]
    failed: list[FailedEntry]
    elsewhere: list[MissingResource]


def describe_stopped_node(data_dir: Path) -> StoppedNodeReport:
    """Inspect a stopped node's data directory. Raises `backup_file.BACKUP_ERRORS`."""
    raft_dir = find_raft_dir(data_dir)
    about: dict[str, Any] = msgspec.to_builtins(offline_tools.inspect(raft_dir))
    replayed = replay_entries_skipping_failures(*offline_tools.read_snapshot_and_entries(raft_dir))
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
    return StoppedNodeReport(summary, replayed.failed, list(list_resources_lost_with_nodes(state, [about["node_id"]])))


def back_up(data_dir: Path, file: Path) -> list[FailedEntry]:
    """Write the state at the end of the log to `file`, and return the entries that could not be applied.

    Raises `backup_file.BACKUP_ERRORS`.
    """
    raft_dir = find_raft_dir(data_dir)
    about, replayed = (
        offline_tools.inspect(raft_dir),
        replay_entries_skipping_failures(*offline_tools.read_snapshot_and_entries(raft_dir)),
    )
    header = SnapshotHeader(about.last_index, about.last_term, about.voters)
    write_snapshot(file, header, replayed.fsm.image()())
    return replayed.failed


def recover(data_dir: Path) -> StoppedNodeReport:
    """Make the stopped node the cluster's only voter, and return a report on it.

    See `consensus.raft.offline_tools.make_sole_voter`. Raises `backup_file.BACKUP_ERRORS`.
    """
    # Replay first, so that nothing is changed if this version cannot read the state.
    state = replay(find_raft_dir(data_dir)).state
    commands = _encode_new_epoch() if state.feature_level >= RECOVERY_EPOCHS else []
    offline_tools.make_sole_voter(find_raft_dir(data_dir), commands)
    return describe_stopped_node(data_dir)


def _encode_new_epoch() -> list[bytes]:
    epoch = secrets.token_hex(4)
    command_id, command = log_entry.CommandId(f"recovered-{epoch}", 1), StartEpoch(epoch)
    return log_entry.encode(
        log_entry.Entry(id=command_id, time_s=clock.now_s(), command=command, level=RECOVERY_EPOCHS)
    )


def renew_certificate(data_dir: Path, now_s: float) -> Identity:
    """Issue a new certificate for the node, and return its identity. Raises `backup_file.BACKUP_ERRORS`.

    `now_s` is the Unix time.
    """
    cluster = replay(find_raft_dir(data_dir)).state.cluster
    if cluster is None:
        raise ValueError(f"the log in {data_dir} has no cluster yet: start the daemon with --join and --token")
    try:
        identity = Identity.load(data_dir)
        identity = replace(identity, certificate_pem=reissue_certificate(identity, cluster, now_s))
    except (IdentityBroken, IdentityMissing, CertificateInvalid) as error:
        raise ValueError(str(error)) from error
    identity.save(data_dir)
    return identity


def find_raft_dir(data_dir: Path) -> Path:
    """Return the Raft directory inside `data_dir`, or `data_dir` itself if it has none."""
    return data_dir / "raft" if (data_dir / "raft").is_dir() else data_dir


def replay(raft_dir: Path) -> StateMachine:
    """Return the replicated state at the end of the log. Raises `backup_file.BACKUP_ERRORS`."""
    return replay_entries_skipping_failures(*offline_tools.read_snapshot_and_entries(raft_dir)).fsm


def replay_entries_skipping_failures(snapshot: Snapshot | None, entries: Iterable[Entry]) -> ReplayResult:
    """Apply `entries` on top of `snapshot`, skipping entries that fail.

    Raises:
        ValueError: the snapshot cannot be read, or the snapshot or an entry comes from a newer version.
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
            fsm.skip_failed_entry()
    return ReplayResult(fsm, failed)
