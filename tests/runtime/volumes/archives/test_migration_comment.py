"""Tests migration records in archives: other tar readers ignore them, and invalid ones never fail a restore."""

import io
import subprocess

import msgspec
import pytest

from consensus.model.migration_record import MAX_VERSIONS
from runtime.volumes.archives import archive
from runtime.volumes.archives.migration_comment import MAX_COMMENT_BYTES, PREFIX
from tests.support.migration_records import make_records


@pytest.fixture
def pack(tmp_path):
    for name in ("source", "target"):
        (tmp_path / name).mkdir()
    (tmp_path / "source/rows").write_text("rows")

    def pack(records):
        packed = io.BytesIO()
        archive.write_archive(tmp_path / "source", packed.write, "gzip", migrations=records)
        return packed.getvalue()

    return pack


@pytest.mark.parametrize("records", [(), make_records(*range(MAX_VERSIONS))])
def test_records_are_restored_and_tar_ignores_them(tmp_path, pack, records):
    packed = pack(records)
    assert archive.read_archive_with_migrations(tmp_path / "target", io.BytesIO(packed))[1] == records
    assert archive.verify_archive_checksum(io.BytesIO(packed)) == ""
    listed = subprocess.run(["tar", "-tzf", "-"], input=packed, capture_output=True, check=True)
    assert (listed.stdout.split(), listed.stderr) == ([b"./", b"./rows"], b"")


INVALID = {
    "syntax": "[{",
    "type": '[{"migration": 1}]',
    "encoding": '[{"migration": "\udcff"}]',
    "depth": '[{"other": ' + "[" * 100_000,
    "size": '[{"migration": "m"}]' + " " * MAX_COMMENT_BYTES,
    "name": f'[{{"migration": "{"m" * 254}"}}]',
    "versions": msgspec.json.encode(make_records(*range(MAX_VERSIONS + 1))).decode(),
    "time": msgspec.json.encode(make_records(-1)).decode(),
}


@pytest.mark.parametrize("name", INVALID)
def test_the_data_is_restored_without_invalid_records(tmp_path, pack, monkeypatch, name):
    monkeypatch.setattr(archive, "encode_records", lambda _: PREFIX + INVALID[name])
    assert archive.read_archive_with_migrations(tmp_path / "target", io.BytesIO(pack(())))[1] == ()
    assert (tmp_path / "target/rows").read_text() == "rows"


def test_records_that_exceed_the_limit_do_not_make_an_archive_unreadable(tmp_path, pack):
    packed = pack(make_records(*range(MAX_VERSIONS)) * 200)
    assert archive.read_archive_with_migrations(tmp_path / "target", io.BytesIO(packed))[1] == ()
