"""What a new node must still do once it has its identity.

The file is written before the identity, and removed when all is done. So a daemon that dies in between continues at its
next start.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
from msgspec import Struct

from consensus import durable
from consensus.commands import FoundCluster

FILE = "first-steps.msgpack"


class StartAsFounder(Struct, frozen=True, tag="Found"):
    """Start Raft as its only voter, and propose the founding command."""

    command: FoundCluster


class StartAsLearner(Struct, frozen=True, tag="Learn"):
    """Start Raft as a learner of `voters`. `peers`: (node id, address, peer port) of the members to gossip with."""

    voters: list[str]
    peers: list[tuple[str, str, int]]


class StartFromBackup(Struct, frozen=True, tag="Restored", omit_defaults=True):
    """Start Raft on the log that was made from a backup of the cluster `previous`, and become the only member.

    The node gets `labels`, so that apps which selected the lost nodes can run on it.
    """

    previous: str = ""
    labels: dict[str, str] = {}


FirstSteps = StartAsFounder | StartAsLearner | StartFromBackup
_decoder: msgspec.msgpack.Decoder[FirstSteps] = msgspec.msgpack.Decoder(FirstSteps)


def save(data_dir: Path, steps: FirstSteps) -> None:
    """Durable when it returns."""
    durable.write(data_dir / FILE, msgspec.msgpack.encode(steps))


def load(data_dir: Path) -> FirstSteps | None:
    """None when nothing is left to do. Raises msgspec.DecodeError for a damaged file."""
    try:
        data = (data_dir / FILE).read_bytes()
    except FileNotFoundError:
        return None
    return _decoder.decode(data)


def done(data_dir: Path) -> None:
    (data_dir / FILE).unlink(missing_ok=True)
