"""The RPCs with which the leader directs a node to capture its volumes for a stack backup.

OPEN comes first and FINISH last. In between, each volume is read in one of three ways: by PREPARE, FREEZE and CAPTURE;
by DUMP; or by READ_LIVE. A later step replaces the result of an earlier one.

All steps can raise VolumeError. Volumes are identified by their keys, and host paths by their paths.
"""

from msgspec import Struct

from consensus.model.backup import Dump
from consensus.model.recovery_point import RepositoryAccess, VolumeEntry
from runtime.peers.rpc import NOTHING, Service
from runtime.volumes.gateway import VOLUME_ERRORS

NO_FREEZER = "the containers cannot be frozen on their node"
"""The result of CAPTURE if the node is unable to freeze containers at all, so that a retry would not help."""
_LONG_S = 30 * 86400.0
"""Effectively no timeout: a node aborts a step that makes no progress, and the peer channel detects a failed node."""


class Step(Struct, frozen=True, kw_only=True):
    stack: str
    point: str
    volumes: tuple[str, ...] = ()


class Opening(Step, frozen=True, kw_only=True):
    """The request for a backup's first step.

    Volumes outside the storage pool are uploaded now, while their containers run, except for those in `dumped`, which
    are backed up as database dumps.

    With `is_full`, no data from earlier recovery points is reused without reading it. `excludes` holds the exclude
    patterns by volume.
    """

    dumped: tuple[str, ...] = ()
    is_full: bool = False
    excludes: dict[str, tuple[str, ...]] = {}


class Freezing(Step, frozen=True, kw_only=True):
    """The step that freezes the volumes' writers for at most `limit_s`.

    With a limit of 0, which is only for pooled volumes, the containers keep running.
    """

    limit_s: float


class Dumping(Step, frozen=True, kw_only=True):
    dump: Dump


class Finishing(Step, frozen=True, kw_only=True):
    """The last step. With `is_incomplete`, the snapshots are labelled as part of an incomplete recovery point."""

    is_incomplete: bool = False


class VolumeFacts(Struct, frozen=True):
    """Describes a volume to the leader. `database` is the path of a database file in the volume, or ""."""

    is_pooled: bool
    database: str


class Progress(Struct, frozen=True):
    done_bytes: int = 0
    total_bytes: int = 0


OPEN = Service("capture.open", Opening, dict[str, VolumeFacts], _LONG_S, VOLUME_ERRORS)
PREPARE = Service("capture.prepare", Step, NOTHING, _LONG_S, VOLUME_ERRORS)
"""Does the slow preparation before any node freezes its containers."""
FREEZE = Service("capture.freeze", Freezing, NOTHING, _LONG_S, VOLUME_ERRORS)
CAPTURE = Service("capture.capture", Step, str, _LONG_S, VOLUME_ERRORS)
"""Captures the volumes and thaws the containers.

Returns why the volumes were not captured at one instant, or "" if they were.
"""
DUMP = Service("capture.dump", Dumping, NOTHING, _LONG_S, VOLUME_ERRORS)
READ_LIVE = Service("capture.read_live", Step, NOTHING, _LONG_S, VOLUME_ERRORS)
FINISH = Service("capture.finish", Finishing, list[VolumeEntry], _LONG_S, VOLUME_ERRORS)
PROGRESS = Service("capture.progress", Step, Progress, 2.0, VOLUME_ERRORS)
CHECK_PATH = Service("capture.check_path", str, NOTHING, 60.0, VOLUME_ERRORS)
"""Checks whether the node can back up a host path."""
PROBE = Service("capture.probe", RepositoryAccess, NOTHING, 60.0, VOLUME_ERRORS)
"""Checks whether the node can use a backup repository."""
