"""Records a backup target for each format. make.py runs this file with the code and the test helpers of a release.

Directories and S3 get the same bytes, and `hivemind volume backup` writes the same archives as a schedule. Each target
has a file `expected.json` with what its backups must restore.
"""

import hashlib
import itertools
import json
import os
import stat
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import msgspec
import trio

from consensus.commands import CreateVolume
from consensus.model.backup import Retention
from consensus.model.volume import Volume
from runtime.databases.wal_archive import WalArchive
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk, TimelineFork
from runtime.databases.wal_positions import Timeline
from runtime.engine.base import ContainerSpec
from tests.runtime.volumes.backups.test_dump_execution import Node
from tests.runtime.volumes.hosts import World

FILE = "volume-backups.tar.xz"
PASSPHRASES = {"plain": None, "encrypted": "a long passphrase, Grüße".encode()}
COMPRESSIONS = ("zstd", "gzip")
SEGMENT_BYTES = 1 << 20


def make_node(folder: Path, cluster_id: str) -> Node:
    """Return a node with the volume `v`. Its schedule `s` has `folder` as the target."""
    world = World(folder / "nodes", cluster_id=cluster_id)
    node = Node(world.join("n1"), folder)
    world.feed.accepted(CreateVolume(Volume(name="v", created_at_s=1.0, node_id="n1")))
    return node


def describe_files(root: Path) -> dict[str, str]:
    """Owners and extended attributes are left out, since not every user and file system can restore them."""

    def describe(path: Path) -> str:
        status = path.lstat()
        if path.is_symlink():
            return f"-> {path.readlink()}"
        contents = f" {status.st_nlink} {hashlib.sha256(path.read_bytes()).hexdigest()}" if path.is_file() else ""
        return f"{stat.filemode(status.st_mode)} {int(status.st_mtime)}{contents}"

    return {str(path.relative_to(root)): describe(path) for path in sorted(root.rglob("*"))}


def _fill(root: Path) -> None:
    (root / "folder/empty").mkdir(parents=True)
    (root / "folder" / ("Grüße 😀 " * 12)).write_text("a name that needs a pax header")
    (root / "empty").touch(0o600)
    # More blocks than fit into one record of an incremental backup's index.
    (root / "table").write_bytes(b"".join(bytes([number]) * 30_000 for number in range(40)))
    (root / "script").write_text("#!/bin/sh\n")
    (root / "script").chmod(0o750)
    os.setxattr(root / "script", "user.note", b"\x00\xff")
    (root / "hard-link").hardlink_to(root / "script")
    (root / "link").symlink_to("table")
    os.mkfifo(root / "pipe")
    with (root / "sparse").open("wb") as file:
        file.seek(200_000)
        file.write(b"between two holes")
        file.truncate(400_000)


async def _record_archive(node: Node, **options: Any) -> dict[str, Any]:
    node.schedule(dump=None, keep=Retention(count=9), **options)
    _fill(root := await node.host.mount("v"))
    return {await node.make(): describe_files(root)}


async def _record_increments(node: Node, **options: Any) -> dict[str, Any]:
    expected, root = await _record_archive(node, incremental=True, **options), await node.host.mount("v")
    with (root / "table").open("r+b") as file:
        file.seek(100_000)
        file.write(b"a changed block")
    (root / "empty").unlink()
    (root / "new").write_text("a new file")
    name = await node.make()
    assert ".from1." in name, "the second backup must depend on the first"
    return {**expected, name: describe_files(root)}


async def _record_dump(node: Node, **options: Any) -> dict[str, Any]:
    await node.host.mount("v")
    engine, rows = node.host.engine, "INSERT INTO entries VALUES ('a row');\n"
    node.engine_id = await engine.create(ContainerSpec(name="db", image="busybox", command=("sleep", "600")))
    try:
        await engine.start(node.engine_id)
        node.run_app()
        node.rows.write_text(rows)
        node.schedule(**options)
        return {await node.make(): rows}
    finally:
        await engine.remove(node.engine_id, force=True)


async def _record_wal(node: Node, **options: Any) -> dict[str, Any]:
    """A base backup, and WAL with a failover in its second segment. Hivemind does not parse WAL, so it is made up."""
    (backup,) = await _record_archive(node, **options)
    archive = WalArchive(node.backups, node.feed.state.backup_schedules["s"])
    await archive.prepare()
    history = await archive.name_history(node.host.data.line("v"), "7300000000000000001")
    facts = BaseFacts(major=18, image="postgres:18", directory="18/docker", preloaded="", segment_bytes=SEGMENT_BYTES)
    start, fork, at_ms = SEGMENT_BYTES, 2 * SEGMENT_BYTES, 1_800_000_001_000
    before, after = bytes(range(256)) * (SEGMENT_BYTES // 256), b"after the failover"
    await archive.write(BaseBackupEntry(history, 1, start, start + 100, at_ms, 1), msgspec.json.encode(facts))
    await archive.write(Chunk(history, 1, start, fork, at_ms + 10_000), before)
    await archive.write(Chunk(history, 2, fork, fork + len(after), at_ms + 20_000), after)
    await archive.write(TimelineFork(history, Timeline(2, 1, fork + 5), fork), b"")
    return {
        "backup": backup,
        "facts": msgspec.to_builtins(facts),
        "seconds": [at_ms // 1000, at_ms // 1000 + 20],
        "forks": [[2, 1, fork + 5]],
        "wal": hashlib.sha256(before + after).hexdigest(),
    }


async def record(release: Path) -> None:
    kinds = {"archive": _record_archive, "incremental": _record_increments, "dump": _record_dump, "wal": _record_wal}
    with tempfile.TemporaryDirectory() as scratch, tarfile.open(release / FILE, "w:xz") as packed:
        for kind, compression, encryption in itertools.product(kinds, COMPRESSIONS, PASSPHRASES):
            folder = Path(scratch, f"{kind}-{compression}-{encryption}")
            node = make_node(folder, "released")
            expected = await kinds[kind](node, compression=compression, passphrase_sealed=PASSPHRASES[encryption])
            (folder / "expected.json").write_text(json.dumps(expected, indent=1))
            for name in ("s", "expected.json"):
                packed.add(folder / name, f"{folder.name}/{name}")


if __name__ == "__main__":
    trio.run(record, Path(sys.argv[1]))
