"""Tests that a failed command leaves the user's existing file unchanged."""

import io
import os
import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import click
import pytest

from hivemind.cli.commands.containers import tar_stream
from hivemind.cli.commands.volumes.files import download_backup
from hivemind.client import Client
from runtime.volumes.archives.archive import read_archive
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world
from tests.hivemind.cli.test_tar_stream import open_archive
from tests.runtime.volumes.archives.test_archive import pack_archive

__all__ = ["bridge", "hivemind", "world"]


class Server:
    """Ends its answer without an error, as a proxy does that speaks HTTP/1.0 to a node that died."""

    def __init__(self, answer: bytes) -> None:
        self._answer = answer

    @asynccontextmanager
    async def backup_volume(self) -> AsyncIterator[AsyncIterator[bytes]]:
        async def pieces() -> AsyncIterator[bytes]:
            for start in range(0, len(self._answer), 1000):
                yield self._answer[start : start + 1000]

        yield pieces()


@pytest.mark.parametrize("compression", ["zstd", "gzip"])
async def test_only_a_complete_archive_replaces_a_backup(tmp_path: Path, compression: Any) -> None:
    for name in ("volume", "backups", "restored"):
        (tmp_path / name).mkdir()
    (tmp_path / "volume/rows").write_bytes(os.urandom(5000))
    archive, file = pack_archive(tmp_path / "volume", compression), tmp_path / "backups/data"
    assert await download_backup(Server(archive).backup_volume(), file, None) == len(archive)
    for answer in (b"", archive[:2000], archive[:-1], b"<html>Please log in</html>"):
        with pytest.raises(click.ClickException, match="was not written"):
            await download_backup(Server(answer).backup_volume(), file, None)
        assert [path.read_bytes() for path in file.parent.iterdir()] == [archive]
    assert read_archive(tmp_path / "restored", io.BytesIO(file.read_bytes())).size_bytes == 5000


async def test_only_a_complete_state_replaces_a_backup_of_the_cluster(
    hivemind: Hivemind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def cut_short(client: Client, write: Any, *, consistent: bool) -> None:
        write(b"the first half")

    monkeypatch.setattr(Client, "backup", cut_short)
    (tmp_path / "cluster.backup").write_text("earlier")
    done = await hivemind("admin", "backup", str(tmp_path / "cluster.backup"))
    assert (tmp_path / "cluster.backup").read_text() == "earlier"
    assert (done.exit_code, "was not written" in done.stderr) == (1, True), done.output


def test_a_failed_download_keeps_the_earlier_file(tmp_path: Path) -> None:
    (tmp_path / "new").write_bytes(os.urandom(50_000))
    target = tmp_path / "target"
    target.mkdir()
    (target / "dump").write_text("earlier")
    archive, root = open_archive([b"".join(tar_stream.pack(tmp_path / "new", "dump"))[:30_000]])
    with pytest.raises(tarfile.ReadError):
        tar_stream.unpack(archive, root, "dump", target)
    assert [path.read_bytes() for path in target.iterdir()] == [b"earlier"]


def _write_chart(file: Path, folder: str, name: str) -> str:
    with tarfile.open(file, "w:gz") as tar:
        for path, text in (("Chart.yaml", f"{{name: '{name}', version: '1'}}"), ("values.yaml", "theirs")):
            member = tarfile.TarInfo(f"{folder}/{path}")
            member.size = len(text)
            tar.addfile(member, io.BytesIO(text.encode()))
    return str(file)


async def test_a_pulled_chart_replaces_no_folder_of_another_name(hivemind: Hivemind, tmp_path: Path) -> None:
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine/values.yaml").write_text("mine")
    done = await hivemind(
        "helm", "pull", _write_chart(tmp_path / "a.tgz", "mine", "web"), "--untar", "-d", str(tmp_path)
    )
    assert (tmp_path / "mine/values.yaml").read_text() == "mine"
    assert (done.exit_code, (tmp_path / "web/values.yaml").read_text()) == (0, "theirs")


async def test_a_pulled_chart_stays_in_its_destination(hivemind: Hivemind, tmp_path: Path) -> None:
    (tmp_path / "web-1.tgz").write_text("mine")
    done = await hivemind(
        "helm", "pull", _write_chart(tmp_path / "a.tgz", "web", "../web"), "-d", str(tmp_path / "charts")
    )
    assert (tmp_path / "web-1.tgz").read_text() == "mine"
    assert (done.exit_code, "Chart.yaml: expected a name and a version" in done.output) == (2, True)
