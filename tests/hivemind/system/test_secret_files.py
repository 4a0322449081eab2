"""Tests that all flags and settings read secret files in the same way, compatibly with earlier releases."""

import codecs
import io

import click
import pytest
from click.testing import CliRunner

from api.auth.passwords import hash_password, verify_password
from hivemind import config
from hivemind.cli.commands.volumes.files import _decrypt_backup, _find_passphrase
from hivemind.cli.inputs.password_input import read_password_from_stdin
from hivemind.cli.main import cli
from hivemind.system.secret_files import BadSecretFile, list_passphrase_candidates, read_passphrase
from runtime.volumes.archives import encryption

SECRET = "correct horse battery staple, grün und lang"
SAVED = [
    (SECRET + end).encode(encoding) for encoding in ("utf-8", "utf-8-sig", "utf-16") for end in ("", "\n", "\r\n")
] + [codecs.BOM_UTF16_BE + SECRET.encode("utf-16-be")]


def list_secret_flags(command):
    for parameter in command.params:
        if any(word in parameter.opts[0] for word in ("passphrase-file", "secret-key-file")):
            yield click.Context(command), parameter
    for each in getattr(command, "commands", {}).values():
        yield from list_secret_flags(each)


def test_every_flag_and_setting_reads_the_same_text(tmp_path):
    file, flags = tmp_path / "secret", list(list_secret_flags(cli))
    assert len(flags) > 15
    for data in SAVED:
        file.write_bytes(data)
        for context, flag in flags:
            value = flag.callback(context, flag, file)
            assert (value[0] if isinstance(value, list) else value) in (SECRET, SECRET.encode()), context.command
        for name in ("admin_password", "cluster_secret"):
            given = {f"{name}_file": str(file), "data_dir": str(tmp_path), "advertise": "127.0.0.1"}
            assert getattr(config.load(given, {}), name) == SECRET
        with CliRunner().isolation(input=data):
            assert read_password_from_stdin() == SECRET


@pytest.mark.parametrize("data", [b"", b"\n", codecs.BOM_UTF8 + b"\r\n", " ".encode("utf-16")])
def test_no_new_archive_gets_an_empty_passphrase(tmp_path, data):
    (file := tmp_path / "secret").write_bytes(data)
    with pytest.raises(BadSecretFile, match="is empty"):
        read_passphrase(file)


def test_archives_of_earlier_releases_open(tmp_path, monkeypatch):
    monkeypatch.setattr(
        encryption.key_derivation, "derive_cached_key", lambda text, *_: text[-31:].ljust(31) + bytes([len(text)])
    )
    file = tmp_path / "secret"
    same = [(data, data) for data in (*SAVED, b"", b"\n", b"\xff\x00random\x80")]
    for then, now in (*same, (SECRET.encode("utf-8-sig"), SECRET.encode())):
        sealer = encryption.StreamEncryptor(then.strip())
        archive = io.BytesIO(sealer.encrypt(b"rows") + sealer.finish())
        file.write_bytes(now)
        assert list(
            _decrypt_backup(archive, _find_passphrase(archive, list_passphrase_candidates(file), file), file)
        ) == [b"rows"]
    with pytest.raises(click.ClickException, match="the passphrase is wrong"):
        list(_decrypt_backup(archive, _find_passphrase(archive, [b"other", b""], file), file))


def test_a_password_that_was_stored_with_a_byte_order_mark_works_with_and_without_it():
    stored = hash_password(f"\ufeff{SECRET}")
    assert [verify_password(stored, each) for each in (SECRET, f"\ufeff{SECRET}", "other")] == [True, True, False]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("text", "labels"),
    [
        ('{roles: "web,db", query: "a=1,b=2", empty: }', {"roles": "web,db", "query": "a=1,b=2", "empty": ""}),
        ('["roles=web,db", "a=1,b=2"]', {"roles": "web,db", "a": "1", "b": "2"}),
        ("a=1,b=2", {"a": "1", "b": "2"}),
    ],
)
def test_mappings_in_the_config_file_keep_their_commas(tmp_path, text, labels, encoding):
    (file := tmp_path / "config.yaml").write_text(f"labels: {text}\r\n", encoding)
    assert config.read_file(file) == {"label": labels}
