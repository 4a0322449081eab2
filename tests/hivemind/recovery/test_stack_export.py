"""Tests that `backup export` converts recovery points into Compose projects."""

import hashlib
import io
import json
import os
import random
import re
import subprocess
import sys
import tarfile
from functools import partial
from pathlib import Path

import msgspec
import pytest
import trio
import yaml
import zstandard
from click.testing import CliRunner

from consensus.model.stack_backup_contents import StackContents, encode_contents
from hivemind.cli.main import cli
from hivemind.recovery.cluster_restore_plan import _plan_volumes
from hivemind.recovery.export.stacks import StackRecoveryPoint
from runtime.backups.repository.object_names import IMAGES, make_blob_name, make_wal_owner_prefix
from runtime.backups.repository.repository import Repository
from runtime.backups.restore.recovery_point_replay import plan_replay
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk, History
from runtime.volumes.archives import encryption
from runtime.volumes.archives.archive import write_archive
from runtime.volumes.backups.dump_format import DumpPacker
from tests.hivemind.manual.parts import read_part
from tests.support import repositories
from tests.support.repositories import PASSPHRASE, back_up, make_repository

pytestmark = pytest.mark.slow
COMPOSE = os.environ.get("HIVEMIND_TEST_COMPOSE", "")
TEXTS = ["$HOME ${X:?}", "1e3", "089", "0o17", "no", "", "a\nb: c", "ü\x85'\"", "2026-01-01", "~"]
WEB = {
    "name": "web",
    "image": "web:1",
    "replicas": 2,
    "entrypoint": [],
    "command": ["serve", "$(HIVEMIND_SECRET_KEY)"],
    "env": {f"V{number}": text for number, text in enumerate(TEXTS)},
    "secrets": [{"name": "key", "env": "HIVEMIND_SECRET_KEY", "pinned": 1}, {"name": "key", "mode": "0400"}],
    "volumes": [{"name": "data", "mount_path": "/data"}, {"name": "cache", "mount_path": "/cache"}],
    "binds": [{"host_path": "/srv/media", "mount_path": "/media"}],
    "scratch": [{"mount_path": "/tmp", "memory": True, "size": "1Mi"}, {"mount_path": "/shared", "name": "s"}],
    "ports": [{"container_port": 80, "host_port": 8080}],
    "routes": [{"domain": "shop.example.com"}],
    "ulimits": {"nofile": {"soft": 1, "hard": 2}},
    "resources": {"cpu_limit": 0.5, "memory_limit": "64Mi"},
    "depends_on": [{"app": "db"}],
    "init_containers": [{"name": "prepare", "image": "tools"}],
    "sidecars": [{"name": "log", "image": "tools"}],
    "data_directories": [{"mount_path": "/app"}],
    "post_start": {"command": "true"},
}
DB = {"name": "db", "image": "db", "networks": ["back"], "internal": True, "health_check": {"command": "ready"}}
SHOP = {
    "namespace": "shop",
    "apps": {"web": WEB, "db": DB},
    "jobs": {"report": {"name": "report", "image": "tools", "schedule": "@daily"}},
    "secrets": {"key": {"versions": [{"number": 1, "value": b"$old"}, {"number": 2, "value": b"new"}]}},
}


@pytest.fixture
def repository(tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)
    monkeypatch.chdir(tmp_path)
    Path("passphrase.txt").write_text(f"{PASSPHRASE}\r\n", "utf-16")
    Path("data").mkdir()
    return trio.run(make_repository, tmp_path / "backups")


def back_up_stack(repository, day, contents=SHOP, **fields):
    Path("data/day").write_text(str(day))
    encoded = encode_contents(msgspec.convert(contents, StackContents))
    volumes, at_s = {"data": Path("data")}, (day - 1) * 86_400
    return trio.run(partial(back_up, repository, "shop", volumes, at_s=at_s, contents=encoded, **fields))


def run_export(*arguments, status=0):
    before = sorted(os.listdir())
    command = ["backup", "export", "backups", "--passphrase-file", "passphrase.txt", *arguments]
    done = CliRunner().invoke(cli, command, catch_exceptions=False)
    assert done.exit_code == status, done.output
    assert not status or sorted(os.listdir()) == before
    return done


def test_a_stack_is_exported_as_a_compose_project(repository):
    back_up_stack(repository, 1, uncovered={"cache": "excluded\nservices: {}"})
    said = run_export("shop", "--to", "out").stderr
    project = yaml.safe_load(Path("out/compose.yaml").read_text())
    web = project["services"]["web"]
    assert project["name"] != "shop"
    assert (web["entrypoint"], web["command"]) == ([], ["serve", "$$old"])
    sources = {each["target"]: Path("out", each["source"]) for each in web["volumes"]}
    assert ((sources["/data"] / "day").read_text(), sources["/run/secrets/key"].read_text()) == ("1", "new")
    assert [path.stat().st_mode & 0o777 for path in (Path("out"), sources["/run/secrets/key"])] == [0o700, 0o400]
    assert project["services"]["web-INIT-prepare"]["depends_on"] == {"db": {"condition": "service_healthy"}}
    assert project["networks"] == {"default": {}, "back": {"internal": True}}
    assert web["networks"].keys() == {"default", "back"}
    assert project["services"]["report"]["profiles"]
    for note in ("127.0.0.1:8081", "not exported: post_start.", "/srv/media", "@daily", "one replica", "cache"):
        assert note in said
    assert "web: /app is mounted file by file" in said
    listed = run_export("--list").stdout.split()
    assert sorted(listed) == sorted(str(each.relative_to("out")) for each in Path("out").rglob("*") if each.is_file())
    for path in listed:
        assert run_export("--file", path, "--to", "-").stdout_bytes == Path("out", path).read_bytes()
    with tarfile.open(fileobj=io.BytesIO(run_export("--file", "volumes/data", "--to", "-").stdout_bytes)) as tar:
        assert tar.getnames() == [".", "./day"]


def test_one_file_keeps_its_mode_and_time(repository):
    Path("data/run").touch()
    Path("data/run").chmod(0o4750)
    os.utime("data/run", ns=(0, 1_234_567_890_123_456_789))
    back_up_stack(repository, 1)
    run_export("--file", "volumes/data/run", "--to", "run")
    assert (os.stat("run").st_mode & 0o7777, os.stat("run").st_mtime_ns) == (0o750, 1_234_567_890_123_456_789)


@pytest.mark.soak
@pytest.mark.skipif(not Path(COMPOSE).is_file(), reason="docker compose is not installed")
def test_docker_compose_reads_every_exported_string_unchanged(repository):
    back_up_stack(repository, 1)
    run_export("--to", "out")
    output = subprocess.check_output([COMPOSE, "--profile=manual", "config", "--format=json"], cwd="out")
    environment = json.loads(output)["services"]["web"]["environment"]
    assert {key: environment[key].replace("$$", "$") for key in WEB["env"]} == WEB["env"]


def test_a_newer_recovery_point_without_a_manifest_is_reported(repository):
    back_up_stack(repository, 1)
    absent = back_up_stack(repository, 2)
    next(Path("backups").rglob(f"shop.{absent.id}")).unlink()
    assert all(absent.id in run_export("shop", option).stderr for option in ("--verify", "--list"))


def test_the_right_recovery_point_is_selected(repository):
    read = partial(run_export, "--file", "volumes/data/day", "--to", "-")
    back_up_stack(repository, 1)
    back_up_stack(repository, 3)
    incomplete = back_up_stack(repository, 5, complete=False)
    assert [read().stdout, read("--point", "1970-01-02T12:00Z").stdout, read("--point", incomplete.id).stdout] == [
        *"315"
    ]
    assert "at or before" in read("--point", "1969-01-01T00:00Z", status=1).stderr
    newest = back_up_stack(Repository(repository.location, repository.key, "second"), 6)
    assert read().stdout == "6"
    assert re.search(f"selected {newest.id} of cluster second; .* of cluster first", read().stderr)
    returned = back_up_stack(repository, 7)
    assert "several clusters" in read(status=1).stderr
    next(Path("backups").rglob(f"shop.{returned.id}")).write_text("x")
    assert f"to use {newest.id}" in read(status=1).stderr
    assert read("--point", newest.id).stdout == "6"


def test_images_and_folders_are_exported_and_any_damage_is_found(repository):
    digests = []

    def put(data):
        digests.append(f"sha256:{hashlib.sha256(data).hexdigest()}")
        trio.run(repository.open_folder(IMAGES).put, make_blob_name(digests[-1]), data)
        return {"digest": digests[-1], "size": len(data)}

    Path("data/index.html").write_text("hello")
    write_archive(Path("data"), (layer := io.BytesIO()).write, "zstd")
    put(json.dumps({"schemaVersion": 2, "config": put(b"{}"), "layers": [put(layer.getvalue())]}).encode())
    contents = SHOP | {"volumes": {"cache": {"name": "cache", "type": "folder", "created_at_s": 0}}}
    version = {"digest": digests[-1], "size_bytes": 1, "blobs": digests, "holders": []}
    contents["images"] = [
        {"id": name, "namespace": "shop", "name": name, "digest": digests[-1], "versions": [version]}
        for name in ("web:1", msgspec.convert(contents, StackContents).volumes["cache"].image)
    ]
    point = back_up_stack(repository, 1, contents, images=tuple(digests))
    git = {"deploy": {"source": {"commit": "abc123"}}, "git": {"repository_url": "https://example.com/a", "path": "b"}}
    for origin, source in (({}, "the folder from which"), (git, "commit abc123 of https://example.com/a, folder b.")):
        encoded = encode_contents(msgspec.convert(contents | origin, StackContents))
        script = trio.run(StackRecoveryPoint(repository, point).build_restic_project, encoded)["restore.sh"].decode()
        assert f"source is {source}" in script.partition("build it again")[2]
    run_export("shop", "--verify")
    assert "./load.sh" in run_export("--to", "out").stderr
    (image,) = json.loads(Path("out/images/manifest.json").read_text())
    assert image["RepoTags"] == [yaml.safe_load(Path("out/compose.yaml").read_text())["services"]["web"]["image"]]
    assert Path("out/images", image["Layers"][0]).read_bytes() == layer.getvalue()
    assert Path("out/volumes/cache/index.html").read_text() == "hello"
    for path in filter(Path.is_file, [*Path("backups/clusters").glob("*/*/**/*"), *Path("backups").iterdir()]):
        path.write_bytes((data := path.read_bytes())[:30])
        assert path.name in run_export("shop", "--verify", status=1).stderr
        if "restic" in path.parts and "data" not in path.parts:
            run_export("--to", path.name)
        else:
            assert path.name in run_export("--to", "second", status=1).stderr
        path.write_bytes(data)
    Path("passphrase.txt").write_text("wrong")
    assert "wrong passphrase" in run_export(status=1).stderr


def test_a_damaged_byte_affects_only_one_file(repository):
    files = {f"{number:03}": random.Random(number).randbytes(10_000) for number in range(100)}
    for name, data in files.items():
        Path("data", name).write_bytes(data)
    back_up_stack(repository, 1)
    pack = max(Path("backups").glob("*/*/restic/shop/data/*/*"), key=os.path.getsize)
    pack.write_bytes((data := pack.read_bytes())[:15_000] + bytes([data[15_000] ^ 1]) + data[15_001:])
    assert run_export("--file", "volumes/data/099", "--to", "-").stdout_bytes == files["099"]
    for options in (["shop", "--verify"], ["--to", "out"], ["--file", "volumes/data/001", "--to", "out"]):
        said = run_export(*options, status=1).stderr
        assert re.findall("damaged: (.*)", said) == ["volumes/data/001"]
        assert "--salvage" in said
    assert "damaged: volumes/data/001\n" in run_export("--to", "out", "--salvage").stderr
    assert {name: Path("out/volumes/data", name).read_bytes() for name in files} == files | {"001": bytes(10_000)}


def test_a_symlink_in_a_volume_cannot_mount_an_outside_path(repository, tmp_path):
    Path("data/link").symlink_to(tmp_path)
    web = WEB | {"volumes": [{"name": "data", "mount_path": "/data", "sub_path": "link/new"}]}
    back_up_stack(repository, 1, SHOP | {"apps": {"web": web}})
    assert "leads out" in run_export("--to", "out", status=1).stderr


def test_the_documented_format_is_enough_to_read_a_recovery_point(repository):
    repository.writes_restic = False
    point, names = back_up_stack(repository, 1), {}
    Path("passphrase.txt").write_text(PASSPHRASE)
    page = read_part("backup-repository")
    exec(re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0].replace("256 << 20", "8192"), names)
    assert names["manifest"]["id"] == point.id
    blocks = names["decrypt"](Path("backups/clusters/first/data/shop", point.volumes[0].data.sources[0].name))
    assert zstandard.decompress(b"".join(blocks), 10) == b"1"


def test_a_database_is_exported_with_its_wal(repository):
    back_up_stack(repository, 1, number=7)
    history, folder = History(make_wal_owner_prefix("first"), "", "1"), repository.open_folder("wal", "shop", "data")
    facts = BaseFacts(major=18, image="db", directory="", preloaded="", segment_bytes=1 << 20)
    objects = {
        BaseBackupEntry(history, 1, 1 << 20, 1 << 20, 1000, 7): msgspec.json.encode(facts),
        Chunk(history, 1, (1 << 20) - 4, (1 << 20) + 60, 9000): b"tail" + b"commit" * 10,
    }
    for entry, data in objects.items():
        trio.run(folder.put, entry.name, DumpPacker("zstd").pack(data, is_last=True))
    assert "compose.yaml" in run_export("--list").stdout
    advised = re.search(r"lacks database commits .*`--point (.*)`", run_export("shop", "--to", "project").stderr)[1]
    assert (
        run_export("shop", "--point", advised, "--list").stdout == run_export("shop", "--point", "wal", "--list").stdout
    )
    run_export("shop", "--point", "wal", "--to", "out")
    assert Path("out/volume/day").read_text() == "1"
    (segment,) = Path("out/wal").iterdir()
    assert (segment.name, segment.read_bytes().rstrip(b"\0")) == ("000000010000000000000001", b"commit" * 10)
    assert re.findall(r"wal/\w+", run_export("shop", "--point", "wal", "--list").stdout) == [f"wal/{segment.name}"]
    for entry, data in objects.items():
        other = msgspec.structs.replace(entry, history=msgspec.structs.replace(history, system="2"))
        trio.run(folder.put, other.name, DumpPacker("zstd").pack(data, is_last=True))
    ambiguous = run_export("shop", "--point", "wal", "--list", status=1).stderr
    assert len(re.findall(r"\.zst \(1970\S+ .*?to 1970", ambiguous)) == 2


def test_wal_that_is_missing_before_later_wal_is_reported(repository):
    point = back_up_stack(repository, 2, number=7)
    history, folder = History(make_wal_owner_prefix("first"), "", "1"), repository.open_folder("wal", "shop", "data")
    facts = BaseFacts(major=18, image="db", directory="", preloaded="", segment_bytes=1 << 20)
    at_ms = int(point.at_s * 1000)
    objects = {BaseBackupEntry(history, 1, 0, 1, at_ms, 7): msgspec.json.encode(facts)}
    objects |= {Chunk(history, 1, n, n + 1, at_ms + 1000 * (n + 1)): b"x" for n in range(3)}
    for entry, data in objects.items():
        trio.run(folder.put, entry.name, DumpPacker("zstd").pack(data, is_last=True))
    assert "incomplete" not in run_export("shop", "--verify").stderr
    for entry in list(objects)[:-1]:
        (path := next(Path("backups").rglob(entry.name))).rename("away")
        warning = "the WAL archive of volume data of stack shop is incomplete"
        assert run_export("shop", "--verify", status=1).stderr.count(warning) == 1
        assert warning in run_export().stderr
        assert warning in run_export("shop", "--list").stderr
        run_export("shop", "--verify", "--point", point.id)
        Path("away").rename(path)


def test_a_copy_without_the_cluster_state_or_the_wal_is_reported(repository, monkeypatch):
    monkeypatch.setattr(repositories, "VolumeEntry", partial(repositories.VolumeEntry, app="db"))
    point = back_up_stack(repository, 1)
    assert "has no cluster state" in run_export("--verify", status=1).stderr
    warning = "has no WAL archive of this database"
    assert warning in run_export("shop", "--verify").stderr
    assert warning in trio.run(plan_replay, repository, point, point.volumes[0])[1][0]
    warnings = []
    (volume,) = trio.run(partial(_plan_volumes, repository, point, warnings, replays_wal=True))
    assert (volume.replays_wal, [warning in each for each in warnings]) == (False, [True])


def test_damage_that_affects_only_restic_is_described_as_such(repository):
    point = back_up_stack(repository, 1)
    for path in Path("backups").glob("*/*/restic/shop/snapshots/*"):
        path.unlink()
    assert (
        f"restic cannot restore {point.id}: Hivemind can read all files"
        in run_export("shop", "--verify", status=1).stderr
    )


def test_a_file_is_extracted_on_windows(repository, monkeypatch):
    back_up_stack(repository, 1)
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 256 << 20)
    trio.run(repository.change_passphrase, PASSPHRASE)
    command = [sys.executable, "-m", "tests.support.other_systems", "win32", "backup", "export", "backups"]
    options = ["--passphrase-file", "passphrase.txt", "--file", "volumes/data/day", "--to", "-"]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}
    assert subprocess.check_output([*command, *options], env=environment) == b"1"
