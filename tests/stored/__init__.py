"""Stored data of a released version, with the API responses of that version.

make.py            creates the data with a daemon of the release; nouns.py: the rows in it
volume_backups.py  records volume backups, dumps and WAL in each format that the release writes
stack_history.py   creates a stack with deploys and recovery points, and records the backup repository
public_names.py    records the names of its routes, fields, schemas, commands, flags, settings and Go client
docker_site.py     records git and folder stacks with all settings, and a repository with a dump, WAL and a built image
mounted_folders.py adds a stack with folder volumes and host paths to that site
rolled_back_migrations.py  adds two stacks that were rolled back after a migration
deleted_tenants.py adds what remains of two deleted tenants
exports.py         records what the release exports from each recovery point
peer_messages.py   records the tags and fields of its peer messages; fingerprint_texts.py: the texts of its log
upgrade_logs.py    records clusters that were upgraded to 0.9.0, or stopped on the way there, in upgrade_logs_0_9/
at_time.py         runs the current Hivemind with the clock at the time of the data, so that no schedule has become due
release_1/         data of commit 4a334b3: the data directory of a one-node cluster, a backup, and API responses
release_2/         the same of commit 0e92af48, with rows in every table of feature level 3
release_3/         the same of commit 6de7d675, with rows in those tables of level 4 that need no second machine
release_4/         the same of commit 271fd75d, with rows in every table of level 5, volume backups and public names
release_5/         the same of commit e3e27609, with a deploy history and a backup repository
release_6/         the same of commit 2ae143df, and in site/ the data of docker_site.py
release_7/         the same of commit 88b19ac6, whose site also has the mounted folders, migrations and deleted tenants
release_8/         the same of commit 26f89294, with rows in every table of level 9, a pause and backup inventories

The folders are numbered in the order of the releases, so the feature level of release_N is N + 1.
Each folder's fingerprint.json is the fingerprint that its release computes for the log in the data directory.
"""

import json
import lzma
import subprocess
import tarfile
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from consensus.raft.snapshot import read_snapshot
from consensus.replica import snapshot
from tests.support.archives import unpack
from tests.support.released import released_program

RELEASES = sorted(Path(__file__).parent.glob("release_*"))
NEWEST, NEWEST_LEVEL = RELEASES[-1], 9
FULLY_RECORDED = RELEASES[3:]
"""The releases whose volume backups, public names and protocol are recorded, too."""
WITH_REPOSITORY = RELEASES[4:]
SITES = [release / "site" for release in RELEASES[5:]]
SITES_SINCE_0_8 = SITES[1:]
"""The sites with mounted folders, rolled-back migrations and deleted tenants."""
NAME, PASSWORD = "old-1", "correct horse battery"
KEPT = ("identity", "known-peers.msgpack", "membership", "raft", "registry")
"""The stored parts of the data directory. The tasks of the process engine are omitted."""
_FINGERPRINT = """
import json, sys, pathlib
from hivemind.recovery.offline import replay
machine = replay(pathlib.Path(sys.argv[1]))
print(json.dumps({"index": machine.index, "chain": machine.fingerprint.chain.hex()}))
"""


def name_folder(folder: Path) -> str:
    """Return the test id of a release or site."""
    return "-".join(folder.relative_to(Path(__file__).parent).parts)


def unpack_program(folder: Path, commit: str) -> tuple[str, ...]:
    """Unpack a release into `folder`, and return its command, which reports the version of that release."""
    program = released_program(folder, commit)
    version = tomllib.loads((folder / "pyproject.toml").read_text())["project"]["version"]
    (metadata := folder / f"hivemind-{version}.dist-info").mkdir(exist_ok=True)
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: hivemind\nVersion: {version}\n")
    return program


def pack_data_dir(program: Sequence[str], data_dir: Path, release: Path) -> None:
    """Store a stopped node's data directory, with the fingerprint that the release's `program` computes for it."""
    with (release / "fingerprint.json").open("w") as file:
        subprocess.run([*program[:-2], "-c", _FINGERPRINT, str(data_dir / "raft")], stdout=file, check=True)
    with tarfile.open(release / "data-dir.tar.xz", "w:xz") as archive:
        for name in KEPT:
            # A node that never had a peer lacks the list of peers.
            if (data_dir / name).exists():
                archive.add(data_dir / name, name)


def unpack_data_dir(release: Path, folder: Path) -> Path:
    """Unpack the release's data directory as `folder`, and return that."""
    with tarfile.open(release / "data-dir.tar.xz") as archive:
        unpack(archive, folder)
    return folder


def read_record(file: Path) -> Any:
    return json.loads(lzma.decompress(file.read_bytes()))


def read_backup(release: Path) -> snapshot.StateSnapshot:
    return snapshot.decode(read_snapshot(release / "backup").state)
