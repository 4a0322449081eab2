"""`hivemind backup export` reads what released versions wrote, without a daemon, and trusts none of it."""

import gzip
import hashlib
import io
import json
import os
import tarfile
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from hivemind.cli.main import cli
from runtime.volumes.archives.encryption import StreamEncryptor
from runtime.volumes.backups.dump_format import DumpPacker
from tests.hivemind.manual.outside import serve_s3
from tests.stored import FULLY_RECORDED
from tests.stored.volume_backups import COMPRESSIONS, FILE, PASSPHRASES, SEGMENT_BYTES, describe_files
from tests.support.archives import unpack

pytestmark = pytest.mark.slow
KINDS = ("archive", "incremental", "dump", "wal")
NAME = "v-20270115T080001Z-1.aaaaaa.bbbbbbbbbb.tar.gz"


# Later releases write the same formats, and test_volume_backups.py reads all of them in CI.
@pytest.fixture(
    params=[FULLY_RECORDED[0], *(pytest.param(each, marks=pytest.mark.soak) for each in FULLY_RECORDED[1:])],
    ids=lambda path: path.name,
)
def stored(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The recorded targets. The working directory is empty, except for the passphrase."""
    with tarfile.open(request.param / FILE) as archive:
        unpack(archive, tmp_path / "stored")
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    Path("passphrase").write_bytes(PASSPHRASES["encrypted"] + b"\n")
    return tmp_path / "stored"


@pytest.fixture(
    params=[
        pytest.param(f"{packed}-{sealed}", marks=[pytest.mark.soak] * ((row + column) % 2))
        for row, packed in enumerate(COMPRESSIONS)
        for column, sealed in enumerate(PASSPHRASES)
    ]
)
def variant(request: pytest.FixtureRequest) -> str:
    """CI has each compression and each encryption; the soaks have the other combinations."""
    return request.param


def try_export(location: Path | str, *arguments: str) -> Result:
    done = CliRunner().invoke(cli, ["backup", "export", str(location), "--passphrase-file", "passphrase", *arguments])
    assert done.exception is None or isinstance(done.exception, SystemExit), done.exception
    return done


def export(location: Path | str, *arguments: str) -> bytes:
    done = try_export(location, *arguments)
    assert done.exit_code == 0, done.stderr
    return done.stdout_bytes


def refuse(location: Path | str, *arguments: str) -> str:
    before, done = sorted(os.listdir()), try_export(location, *arguments)
    assert (done.exit_code != 0, sorted(os.listdir())) == (True, before)
    return done.stderr


def read_expected(target: Path) -> dict[str, Any]:
    return json.loads((target / "expected.json").read_text())


@pytest.mark.parametrize("kind", ["archive", "incremental"])
def test_file_backups_are_exported(stored: Path, kind: str, variant: str) -> None:
    target = stored / f"{kind}-{variant}"
    expected = read_expected(target)
    rows = json.loads(export(target, "--verify", "-o", "json"))
    assert [(row["name"], row["point"], row["status"]) for row in rows] == [("s", n, "ok") for n in reversed(expected)]
    for name, files in expected.items():
        export(target, "s", "--point", name, "--to", name)
        assert describe_files(Path(name)) == files
    assert {line.rstrip("/") for line in export(target, "--list").decode().splitlines()} == files.keys()
    for path in ("table", "sparse", "script", "hard-link"):
        assert files[path].endswith(hashlib.sha256(export(target, "--file", f"/{path}", "--to", "-")).hexdigest())
    with tarfile.open(fileobj=io.BytesIO(export(target / "s", "--to", "-"))) as tar:
        assert tar.extractfile("./table").read() == Path(name, "table").read_bytes()
    export(target / "s" / name, "--file", "table", "--to", "one")
    assert Path("one").read_bytes() == Path(name, "table").read_bytes()


def test_a_dump_is_exported(stored: Path, variant: str) -> None:
    target = stored / f"dump-{variant}"
    ((name, rows),) = read_expected(target).items()
    export(target, "s", "--to", "dump.sql")
    assert (Path("dump.sql").read_text(), Path("dump.sql").stat().st_mode & 0o777) == (rows, 0o600)
    assert export((target / "s" / name).rename("renamed"), "--to", "-").decode() == rows


def test_wal_is_exported_across_a_failover(stored: Path, variant: str) -> None:
    target = stored / f"wal-{variant}"
    expected = read_expected(target)
    files, wal = json.loads(export(target, "--verify", "-o", "json"))
    assert (files["point"], wal["kind"], wal["status"]) == (expected["backup"], "wal", "ok")
    assert (wal["since"][:19], wal["time"][:19]) == ("2027-01-15T08:00:01", "2027-01-15T08:00:21")
    export(target, "--point", "wal", "--to", "out")
    first, history, last = sorted(Path("out/wal").iterdir())
    assert [each.name for each in (first, last)] == ["000000010000000000000001", "000000020000000000000002"]
    assert (history.read_text(), last.stat().st_size) == ("1\t0/200005\tfailover\n", SEGMENT_BYTES)
    assert hashlib.sha256(first.read_bytes() + last.read_bytes().rstrip(b"\0")).hexdigest() == expected["wal"]
    listed = export(target, "--point", "wal", "--list").decode().splitlines()
    for path in (first, history, last, Path("out/volume/table")):
        inner = str(path.relative_to("out"))
        assert inner in listed
        assert export(target, "--point", "wal", "--file", inner, "--to", "-") == path.read_bytes()


def test_wal_export_stops_before_an_object_marked_as_damaged(stored: Path) -> None:
    last = max((stored / "wal-zstd-plain/s/wal").glob("*.wal.*"))
    last.write_bytes(b"")
    Path(f"{last}.damaged").touch()
    _, wal = json.loads(export(stored / "wal-zstd-plain", "--verify", "-o", "json"))
    assert (wal["status"], wal["time"][:19]) == ("ok", "2027-01-15T08:00:11")


def test_backups_are_exported_from_an_s3_bucket(stored: Path) -> None:
    import boto3

    Path("key").write_text("secret\n")
    with serve_s3() as url:
        store = boto3.client(
            "s3", "us-east-1", endpoint_url=url, aws_access_key_id="id", aws_secret_access_key="secret"
        )
        for kind in KINDS:
            for file in filter(Path.is_file, (folder := stored / f"{kind}-zstd-encrypted/s").rglob("*")):
                store.upload_file(file, "backups", f"site/{kind}-IN-shop/{file.relative_to(folder)}")
        s3 = "--s3-endpoint", url, "--s3-access-key-id", "id", "--s3-secret-key-file", "key"
        rows = json.loads(export("s3://backups/site/", *s3, "--verify", "-o", "json"))
        assert (len(rows), {row["name"] for row in rows}) == (6, {f"shop/{kind}" for kind in KINDS})
        assert export("s3://backups/site", "shop/incremental", *s3, "--file", "new", "--to", "-") == b"a new file"
        assert export("s3://backups/site/dump-IN-shop", *s3, "--to", "-").startswith(b"INSERT")
        assert "NAME: expected one of shop/archive, " in refuse("s3://backups/site", *s3, "--to", "out")
        assert "has no backups" in refuse("s3://backups", *s3)
        assert "NoSuchBucket" in refuse("s3://missing", *s3)


# Each damaged salt costs a key derivation, so CI has only one encrypted kind.
@pytest.mark.parametrize(
    ("kind", "encryption"),
    [
        pytest.param(kind, each, marks=[pytest.mark.soak] * (each == "encrypted" and kind != "incremental"))
        for kind in KINDS
        for each in PASSPHRASES
    ],
)
def test_damage_to_any_object_fails_and_leaves_nothing(stored: Path, kind: str, encryption: str) -> None:
    target = stored / f"{kind}-zstd-{encryption}"
    point = "wal" if kind == "wal" else list(read_expected(target))[-1]
    # A fork has all that it says in its name, and an incremental backup needs only its own index.
    files = [each for each in (target / "s").rglob("*.zst*") if ".fork." not in each.name]
    files = [each for each in files if ".index." not in each.name or each.name == point]
    assert files
    for file in files:
        whole, middle = file.read_bytes(), file.stat().st_size * 2 // 3
        for damaged in (b"", whole[:middle], whole[:middle] + bytes([whole[middle] ^ 1]) + whole[middle + 1 :]):
            file.write_bytes(damaged)
            assert "damaged" in refuse(target, "--point", point, "--to", "out"), file.name
            assert "damaged" in refuse(target, "--verify"), file.name
        file.write_bytes(whole)


def test_missing_data_is_reported(stored: Path) -> None:
    first = min((stored / "incremental-gzip-plain/s/data").iterdir())
    first.unlink()
    assert f"data/{first.name} is missing" in refuse(stored / "incremental-gzip-plain", "--to", "out")


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("other", "has no backups of other"),
        ("--point 2031 --to out", "there is no recovery point '2031'"),
        ("--point 2027 --to out", "matches 2 recovery points"),
        ("--to passphrase", "passphrase exists"),
        ("--to missing/out", "there is no directory missing"),
        ("--file new --to passphrase", "passphrase exists"),
        ("--file missing --to out", "has no file 'missing'"),
        ("--file link --to out", "is a link to 'table'"),
        ("--file folder --to out", "is a directory"),
        ("--file new", "--file needs --to"),
        ("--list --verify", "at most one of"),
        ("--s3-region eu", "expected s3://"),
    ],
)
def test_invalid_arguments_are_refused(stored: Path, arguments: str, error: str) -> None:
    assert error in refuse(stored / "incremental-zstd-plain", *arguments.split())


def test_invalid_locations_are_refused(stored: Path) -> None:
    assert "expected a directory, a file or s3://" in refuse("missing")
    assert "expected the name of a bucket" in refuse("s3://")
    assert "--s3-endpoint: expected an http" in refuse("s3://backups", "--s3-endpoint", "store")
    assert "expected both" in refuse("s3://backups", "--s3-access-key-id", "id")


def test_encrypted_backups_need_the_right_passphrase(stored: Path) -> None:
    target = stored / "dump-zstd-encrypted"
    assert CliRunner().invoke(cli, ["backup", "export", str(target)]).exit_code == 0
    assert (
        "--passphrase-file is required" in CliRunner().invoke(cli, ["backup", "export", str(target), "--list"]).stderr
    )
    Path("passphrase").write_text("set by the API \n")
    assert "the passphrase is wrong" in refuse(target, "--to", "out")
    sealer = StreamEncryptor(b"set by the API ")
    Path("backup").write_bytes(sealer.encrypt(DumpPacker("zstd").pack(b"rows", is_last=True)) + sealer.finish())
    assert export("backup", "--to", "-") == b"rows"
    assert "is not encrypted" in try_export(stored / "dump-zstd-plain", "--to", "-").stderr


def test_the_backup_of_an_empty_volume_is_not_the_default(stored: Path) -> None:
    target = stored / "archive-gzip-plain"
    (target / "s" / NAME.replace("2027", "2028")).write_bytes(pack())
    assert "may be of an empty volume" in refuse(target, "--to", "out")
    export(target, "--point", "2028", "--to", "out")


def pack(*members: dict[str, Any]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for fields in members:
            member = tarfile.TarInfo()
            for name, value in fields.items():
                setattr(member, name, value)
            tar.addfile(member)
    return gzip.compress(packed.getvalue())


@pytest.mark.parametrize(
    "members",
    [
        [{"name": "../../escaped"}],
        [{"name": "up", "type": tarfile.SYMTYPE, "linkname": "../.."}, {"name": "up/escaped"}],
        [{"name": "stolen", "type": tarfile.LNKTYPE, "linkname": "../../passphrase"}],
        [{"name": "a", "pax_headers": {"path": "a\0b"}}],
        [{"name": "a", "pax_headers": {"mtime": "1e300"}}],
    ],
)
def test_a_hostile_archive_is_refused(stored: Path, members: list[dict[str, Any]]) -> None:
    Path(NAME).write_bytes(pack(*members))
    assert "damaged" in refuse(".", "--to", "out")


def test_no_extracted_file_has_privileges(stored: Path) -> None:
    capability = {"SCHILY.xattr.security.capability": "\0\0\0\2" + "\0" * 16, "SCHILY.xattr.trusted.note": "x"}
    device = {"name": "null", "type": tarfile.CHRTYPE, "devmajor": 1, "devminor": 3}
    odd = {"name": "two\nlines\x1b[2J"}
    Path(NAME).write_bytes(pack({"name": "a", "mode": 0o6755}, {"name": "b", "pax_headers": capability}, device, odd))
    assert "were left out (files: 3)" in try_export(".", "--to", "out").stderr
    assert Path("out/a").stat().st_mode & 0o7777 == 0o755
    assert not {"security.capability", "trusted.note"} & set(os.listxattr("out/b"))
    assert not Path("out/null").exists()
    assert export(".", "--list").splitlines()[-1] == rb"two\nlines\x1b[2J"
