"""A new cluster restores the volume backups, dumps and WAL that released versions wrote."""

import hashlib
import io
import json
import tarfile
from pathlib import Path
from typing import Any

import msgspec
import pytest

from runtime.databases.wal_archive import WalArchive
from runtime.databases.wal_catalog import BaseFacts
from runtime.volumes.backups.dump_format import unpack_dump
from tests.runtime.volumes.backups.test_dump_execution import Node
from tests.stored import FULLY_RECORDED
from tests.stored.volume_backups import COMPRESSIONS, FILE, PASSPHRASES, describe_files, make_node
from tests.support.archives import unpack

pytestmark = [
    pytest.mark.parametrize(
        "release",
        [pytest.param(each, marks=pytest.mark.soak if each in FULLY_RECORDED[1:-1] else ()) for each in FULLY_RECORDED],
        ids=lambda path: path.name,
    ),
    # The cost of the key derivation is part of the format, so these tests must not lower it.
    pytest.mark.parametrize(
        ("compression", "encryption"),
        [
            *((each, "plain") for each in COMPRESSIONS),
            pytest.param(COMPRESSIONS[0], "encrypted", marks=pytest.mark.slow),
            *(pytest.param(each, "encrypted", marks=pytest.mark.soak) for each in COMPRESSIONS[1:]),
        ],
    ),
]


@pytest.fixture
async def node(tmp_path: Path, release: Path, kind: str, compression: str, encryption: str) -> Node:
    with tarfile.open(release / FILE) as archive:
        unpack(archive, tmp_path)
    node = make_node(tmp_path / f"{kind}-{compression}-{encryption}", "new")
    node.schedule(dump=None, passphrase_sealed=PASSPHRASES[encryption])
    return node


def read_expected(node: Node) -> dict[str, Any]:
    return json.loads((node.folder / "expected.json").read_text())


@pytest.mark.parametrize("kind", ["archive", "incremental"])
async def test_files_are_restored(node: Node) -> None:
    expected = read_expected(node)
    assert (await node.backups.verify("s")).name == list(expected)[-1]
    for name, files in expected.items():
        node.host.bind("v", await node.backups.restore("s", name, "v"))
        assert describe_files(await node.host.mount("v")) == files


@pytest.mark.parametrize("kind", ["dump"])
async def test_a_dump_is_read(node: Node) -> None:
    name = (await node.backups.verify("s")).name
    async with node.backups.read("s", name) as pieces:
        packed = io.BytesIO(b"".join([piece async for piece in pieces]))
    assert {name: b"".join(unpack_dump(packed)).decode()} == read_expected(node)


@pytest.mark.parametrize("kind", ["wal"])
async def test_wal_is_read_from_its_base_backup_across_a_failover(node: Node) -> None:
    expected, archive = read_expected(node), WalArchive(node.backups, node.feed.state.backup_schedules["s"])
    catalog, last_s = await archive.read_catalog(), expected["seconds"][1]
    (history,) = catalog.histories
    assert await archive.can_read(history)
    chain = catalog.find_chain(history, last_s)
    assert chain is not None
    assert (chain.backup, list(chain.restorable_range_s)) == (expected["backup"], expected["seconds"])
    assert msgspec.json.decode(await archive.read(chain.base), type=BaseFacts) == BaseFacts(**expected["facts"])
    assert [[each.number, each.parent, each.begin] for each in catalog.list_timeline_ancestry(history, 2)] == expected[
        "forks"
    ]
    wal = b"".join([await archive.read(chunk) for chunk in chain.list_chunks_until(last_s)])
    assert hashlib.sha256(wal).hexdigest() == expected["wal"]
