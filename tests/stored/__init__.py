"""Stored data of a released version, with the API responses of that version.

make.py            creates the data with a daemon of the release; nouns.py: the rows in it
volume_backups.py  records volume backups, dumps and WAL in each format that the release writes
stack_history.py   creates a stack with deploys and recovery points, and records the backup repository
public_names.py    records the names of its routes, fields, commands, flags, settings and Go client
at_time.py         runs the current Hivemind with the clock at the time of the data, so that no schedule has become due
release_1/         data of commit 4a334b3: the data directory of a one-node cluster, a backup, and API responses
release_2/         the same of commit 0e92af48, with rows in every table of feature level 3
release_3/         the same of commit 6de7d675, with rows in those tables of level 4 that need no second machine
release_4/         the same of commit 271fd75d, with rows in every table of level 5, volume backups and public names
release_5/         the same of commit e3e27609, with a deploy history and a backup repository

Each folder's fingerprint.json is the fingerprint that its release computes for the log in the data directory.
"""

from __future__ import annotations

import tarfile
from pathlib import Path

from consensus.raft.snapshot import read_snapshot
from consensus.replica import snapshot
from tests.support.archives import unpack

RELEASES = sorted(Path(__file__).parent.glob("release_*"))
NEWEST, NEWEST_LEVEL = RELEASES[-1], 6
FULLY_RECORDED = RELEASES[3:]
"""The releases whose volume backups and public names are recorded, too."""
WITH_REPOSITORY = RELEASES[4:]


def unpack_data_dir(release: Path, folder: Path) -> Path:
    """Unpack the release's data directory as `folder`, and return that."""
    with tarfile.open(release / "data-dir.tar.xz") as archive:
        unpack(archive, folder)
    return folder


def read_backup(release: Path) -> snapshot.Image:
    return snapshot.decode(read_snapshot(release / "backup").state)
