"""Stores the setup steps that remain after a new node has obtained its identity.

The file is written before the identity, and deleted when all steps are done. A daemon that crashes in between therefore
resumes at its next start.
"""

from pathlib import Path

import msgspec
from msgspec import Struct

from consensus import atomic_files
from consensus.commands import FoundCluster

FILE = "first-steps.msgpack"


class StartAsFounder(Struct, frozen=True, tag="Found"):
    """Start Raft with this node as the only voter, and propose the command that creates the cluster."""

    command: FoundCluster


class StartAsLearner(Struct, frozen=True, tag="Learn", omit_defaults=True):
    """Start Raft as a learner that follows `voters`.

    `peers` lists the members to gossip with, as (node id, address, peer port). `joined_at` is the term and the
    index of the admission in the log.
    """

    voters: list[str]
    peers: list[tuple[str, str, int]]
    joined_at: tuple[int, int] = (0, 0)


class StartFromBackup(Struct, frozen=True, tag="Restored", omit_defaults=True):
    """Start Raft on a log restored from a backup of the cluster `previous`, with this node as the only member.

    The node gets `labels`, so that apps that selected the lost nodes can run on it.
    """

    previous: str = ""
    labels: dict[str, str] = {}


PostJoinSteps = StartAsFounder | StartAsLearner | StartFromBackup
_decoder: msgspec.msgpack.Decoder[PostJoinSteps] = msgspec.msgpack.Decoder(PostJoinSteps)


def save(data_dir: Path, steps: PostJoinSteps) -> None:
    """Write the steps to disk, and flush them before returning."""
    atomic_files.write(data_dir / FILE, msgspec.msgpack.encode(steps))


def load(data_dir: Path) -> PostJoinSteps | None:
    """Return the remaining steps, or None if there are none. Raises `msgspec.DecodeError` for a damaged file."""
    try:
        data = (data_dir / FILE).read_bytes()
    except FileNotFoundError:
        return None
    return _decoder.decode(data)


def mark_done(data_dir: Path) -> None:
    (data_dir / FILE).unlink(missing_ok=True)
