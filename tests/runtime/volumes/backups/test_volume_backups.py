"""Tests scheduled volume backups to a directory and to an S3 store (a moto server)."""

import io
import ipaddress
import logging
import os
import random
import re
import threading
import time
from collections.abc import AsyncIterator, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace
from nacl.pwhash import argon2id

from consensus.commands import CreateVolume, ResetVolume
from consensus.log.feature_levels import LEVEL, VOLUME_COPIES
from consensus.model.backup import (
    BackupResult,
    BackupRun,
    BackupSchedule,
    BackupSpec,
    DirectoryTarget,
    Retention,
    S3Target,
)
from consensus.model.volume import Volume
from consensus.store.state import State
from runtime.stores import retries, s3_store
from runtime.stores.s3_store import S3Store
from runtime.stores.store import StoreError, write_bytes
from runtime.volumes.archives import encryption, key_derivation
from runtime.volumes.archives.encryption import MAGIC, SealBroken, StreamEncryptor, decrypt_chunks
from runtime.volumes.backups.encrypted_chunks import BackupKeyProvider
from runtime.volumes.backups.volume_backups import VolumeBackups
from runtime.volumes.results import ArchiveRefused, BackupMissing, BackupStoreFailed, VolumeNotHere
from tests.runtime.stores.strict_store import StrictStore
from tests.runtime.volumes.hosts import World
from tests.support.addresses import refusing_server

HELD = random.Random("held").randbytes(900_000)


@pytest.fixture(autouse=True)
def fast_key_derivation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "OPERATIONS", argon2id.OPSLIMIT_MIN)
    monkeypatch.setattr(encryption, "MEMORY_BYTES", argon2id.MEMLIMIT_MIN)


class Node:
    def __init__(self, folder: Path, level: int = LEVEL) -> None:
        self.world = World(folder, level=level)
        self.host = self.world.join("n1")
        self.world.feed.accepted(CreateVolume(Volume(name="v", created_at_s=1.0, node_id="n1")))
        self.provider, self.data = self.host.provider, self.host.data
        self.state = State(cluster=self.world.feed.state.cluster)
        self.backups = VolumeBackups(self.data, state=lambda: self.state, unseal=lambda sealed: sealed[::-1])

    async def directory(self) -> Path:
        return Path((await self.provider.ensure_engine_volume("v")).path)

    def scheduled(self, target: Any, **more: Any) -> BackupSchedule:
        spec = BackupSpec(name="nightly", volume="v", schedule="@daily", target=target, **more)
        schedule = BackupSchedule(spec=spec, created_at_s=0.0, updated_at_s=0.0)
        self.state = replace(self.state, backup_schedules=self.state.backup_schedules.set("nightly", schedule))
        return schedule


def make_backup_run(number: int, at_s: float = 1_800_000_000.0) -> BackupRun:
    return BackupRun(number=number, node_id="n1", started_at_s=at_s + number)


@pytest.fixture
async def node(tmp_path: Path, level: int) -> Node:
    node = Node(tmp_path, level)
    (await node.directory() / "file").write_bytes(HELD)
    return node


async def corrupt_and_restore(node: Node, name: str) -> None:
    (await node.directory() / "file").write_bytes(b"spoilt")
    found = await node.backups.restore("nightly", name, "v")
    node.host.bind("v", found)
    assert (found.size_bytes, (await node.directory() / "file").read_bytes()) == (len(HELD), HELD)


@pytest.mark.slow
async def test_the_last_backup_of_replaced_data_is_retained(tmp_path: Path) -> None:
    node, numbers = Node(tmp_path), iter(range(1, 100))
    schedule = node.scheduled(DirectoryTarget(path=str(tmp_path)), keep=Retention(count=1, age="1s"))

    async def last_of_three() -> str:
        return [await node.backups.make(schedule, make_backup_run(next(numbers))) for _ in range(3)][-1].stored

    (await node.directory() / "file").write_bytes(HELD)
    good = await last_of_three()
    node.host.prune()
    with pytest.raises(VolumeNotHere):
        await last_of_three()
    await node.host.clean()
    node.world.feed.accepted(ResetVolume("v"))
    await node.directory()
    empty = await last_of_three()
    await corrupt_and_restore(node, good)
    restored = await last_of_three()
    assert [each.name for each in await node.backups.stored("nightly")] == [restored, empty, good]


@pytest.mark.parametrize(("level", "marks"), [(VOLUME_COPIES - 1, ""), (LEVEL, r"\.\w{6}\.\w+")])
async def test_backup_and_restore_with_a_directory_store(node: Node, tmp_path: Path, marks: str) -> None:
    root = tmp_path / "backups"
    schedule = node.scheduled(DirectoryTarget(path=str(root)), keep=Retention(count=2))
    with pytest.raises(StoreError, match="there is no directory"):
        await node.backups.make(schedule, make_backup_run(1))
    root.mkdir()
    made = [await node.backups.make(schedule, make_backup_run(number)) for number in (1, 2, 3)]
    assert [(each.deleted, each.warning) for each in made] == [(0, ""), (0, ""), (1, "")]
    assert re.fullmatch(rf"v-20270115T080001Z-1{marks}\.tar\.zst", made[0].stored)
    kept = sorted((root / "nightly").iterdir())
    assert [path.name for path in kept] == [made[1].stored, made[2].stored]
    assert {oct(path.stat().st_mode & 0o777) for path in kept} == {"0o600"}
    assert [(each.name, each.size_bytes) for each in await node.backups.stored("nightly")] == [
        (made[2].stored, made[2].size_bytes),
        (made[1].stored, made[1].size_bytes),
    ]
    await corrupt_and_restore(node, made[1].stored)
    for missing in (made[0].stored, "../../n1/secret", "notes"):
        with pytest.raises(BackupMissing):
            await node.backups.restore("nightly", missing, "v")


@pytest.mark.parametrize("level", [VOLUME_COPIES - 1, LEVEL])
async def test_a_wrong_clock_deletes_no_new_backup(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, level: int
) -> None:
    schedule = node.scheduled(DirectoryTarget(path=str(tmp_path)), keep=Retention(count=1))
    ahead = await node.backups.make(schedule, make_backup_run(1, at_s=2_100_000_000.0))
    made = [(await node.backups.make(schedule, make_backup_run(number))).stored for number in (2, 3)]
    # Only backups with the mark of their schedule can be ordered by number instead of by time.
    kept = [made[1]] if level >= VOLUME_COPIES else [ahead.stored, made[1]]
    assert [each.name for each in await node.backups.stored("nightly")] == kept

    by_age = node.scheduled(DirectoryTarget(path=str(tmp_path)), keep=Retention(age="30d"))
    monkeypatch.setattr(time, "time", lambda: 2_200_000_000.0)
    await node.backups.make(by_age, make_backup_run(4))
    assert len(await node.backups.stored("nightly")) == len(kept) + 1, "this node's clock is not asked"


async def test_an_interrupted_backup_leaves_no_file(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = tmp_path / "backups"
    root.mkdir()
    schedule = node.scheduled(DirectoryTarget(path=str(root)), keep=Retention(count=1))
    first = await node.backups.make(schedule, make_backup_run(1))
    folder = root / "nightly"
    (folder / f".{first.stored}.unfinished").write_bytes(b"of a daemon that was killed")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", _raise_disk_full)
        with pytest.raises(StoreError, match="No space left on device"):
            await node.backups.make(schedule, make_backup_run(2))
    assert [path.name for path in folder.iterdir()] == [first.stored], "and the old one is not deleted"
    with trio.CancelScope() as scope:
        scope.cancel()
        await node.backups.make(schedule, make_backup_run(3))
    assert [path.name for path in folder.iterdir()] == [first.stored]
    await node.backups.make(schedule, make_backup_run(4))
    assert len(list(folder.iterdir())) == 1


def _raise_disk_full(_: int) -> None:
    raise OSError(28, os.strerror(28))


async def test_an_encrypted_backup_needs_its_passphrase(node: Node, tmp_path: Path) -> None:
    (tmp_path / "b").mkdir()
    target = DirectoryTarget(path=str(tmp_path / "b"))
    schedule = node.scheduled(target, passphrase_sealed=b"esroh", compression="gzip")
    made = await node.backups.make(schedule, make_backup_run(1))
    stored = tmp_path / "b/nightly" / made.stored
    assert stored.name.endswith(".tar.gz.sealed")
    assert stored.read_bytes().startswith(MAGIC)
    await corrupt_and_restore(node, made.stored)
    node.scheduled(target, passphrase_sealed=b"gnorw")
    with pytest.raises(ArchiveRefused, match="passphrase is wrong"):
        await node.backups.restore("nightly", made.stored, "v")
    node.scheduled(target)
    with pytest.raises(BackupStoreFailed, match="has no passphrase"):
        await node.backups.restore("nightly", made.stored, "v")
    assert (await node.directory() / "file").read_bytes() == HELD


def test_truncated_and_modified_encrypted_archives_are_rejected() -> None:
    sealer = StreamEncryptor(b"horse")
    sealed = sealer.encrypt(HELD) + sealer.finish()
    assert b"".join(decrypt_chunks(io.BytesIO(sealed[len(MAGIC) :]), b"horse")) == HELD
    flipped = bytearray(sealed)
    flipped[-5] ^= 1
    for bad in (sealed[:-1], sealed[: len(MAGIC) + 40 + 4 + 262_144 + 17], bytes(flipped)):
        with pytest.raises(SealBroken):
            list(decrypt_chunks(io.BytesIO(bad[len(MAGIC) :]), b"horse"))


@pytest.fixture
def s3() -> Iterator[str]:
    """The URL of an S3 server."""
    from moto.server import ThreadedMotoServer

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    yield f"http://{host}:{port}"
    server.stop()


@pytest.mark.slow
async def test_backup_and_restore_with_an_s3_store(node: Node, s3: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Several parts, retention, the remains of a killed daemon, an interrupted upload, and error messages."""
    # All servers of moto in a process have the same buckets.
    target = S3Target(
        bucket="nightly-backups", prefix="here", endpoint=s3, access_key_id="id", secret_key_sealed=b"terces"
    )
    schedule = node.scheduled(target, keep=Retention(count=2))
    with pytest.raises(
        StoreError, match=r"bucket 'nightly-backups' at http://127\S+: ListMultipartUploads .* NoSuchBucket"
    ):
        await node.backups.make(schedule, make_backup_run(1))
    client = S3Store(target, "secret", "nightly")._client()
    await trio.to_thread.run_sync(lambda: client.create_bucket(Bucket="nightly-backups"))
    monkeypatch.setattr(s3_store, "MIN_PART_BYTES", 5 << 20)
    left = S3Store(target, "secret", "nightly")
    await left._call_with_retries(left._create_multipart_upload, "here/nightly/v-20270101T000000Z-1.tar.zst")

    made = [await node.backups.make(schedule, make_backup_run(number)) for number in (1, 2)]
    (await node.directory() / "large").write_bytes(random.Random(1).randbytes(6 << 20))
    made.append(await node.backups.make(schedule, make_backup_run(3)))
    assert [each.deleted for each in made] == [0, 0, 1]
    assert [each.name for each in await node.backups.stored("nightly")] == [made[2].stored, made[1].stored]
    assert await _list_multipart_uploads(left) == [], "what was left is gone"
    (await node.directory() / "large").unlink()
    found = await node.backups.restore("nightly", made[2].stored, "v")
    assert found.size_bytes == len(HELD) + (6 << 20)

    async def breaks_off() -> AsyncIterator[bytes]:
        yield bytes(6 << 20)
        raise StoreError("the volume's disk fails")

    with pytest.raises(StoreError, match="disk fails"):
        await left.write("broken", breaks_off())
    assert await _list_multipart_uploads(left) == []
    assert "broken" not in [each.name for each in await left.stored()]


async def _make_twin_clusters(folder: Path, target: Any) -> list[tuple[Node, BackupSchedule]]:
    """Two clusters with the same names and target, as a production and a copy of it for a drill."""
    found = []
    for name, count in (("production", 5), ("drill", 1)):
        (folder / name).mkdir()
        node = Node(folder / name)
        (await node.directory() / "file").write_text(name)
        schedule = node.scheduled(target, keep=Retention(count=count))
        node.state = replace(node.state, cluster=replace(node.world.feed.state.cluster, id=name))
        found.append((node, schedule))
    return found


async def test_clusters_that_share_a_directory_keep_each_others_backups(tmp_path: Path) -> None:
    """They also begin in the same second, with the same numbers."""
    (production, its), (drill, other) = await _make_twin_clusters(tmp_path, DirectoryTarget(path=str(tmp_path)))
    made = [(await production.backups.make(its, make_backup_run(number))).stored for number in (1, 2, 3, 4)]
    being_written = (tmp_path / "nightly" / made.pop()).rename(tmp_path / "nightly/tmp")
    unfinished = [f".{made[-1].replace('Z-3', 'Z-4')}.unfinished", ".by-hand.unfinished"]
    for name in unfinished:
        (tmp_path / "nightly" / name).write_bytes(being_written.read_bytes())
    drilled = [(await drill.backups.make(other, make_backup_run(number))).stored for number in (3, 4, 5)]
    assert set(os.listdir(tmp_path / "nightly")) == {*made, drilled[-1], *unfinished, "tmp"}
    (default, *_) = await production.backups.stored("nightly")
    await production.backups.restore("nightly", default.name, "v")
    assert (await production.directory() / "file").read_text() == "production"


@pytest.mark.slow
async def test_only_the_clusters_own_multipart_uploads_are_aborted(node: Node, s3: str) -> None:
    """Other programs write to the folder, and the prefix of another schedule may be below it."""
    target = S3Target(bucket="shared-backups", endpoint=s3, access_key_id="id", secret_key_sealed=b"terces")
    store = S3Store(target, "secret", "nightly")
    await store._call_with_retries(lambda: store._client().create_bucket(Bucket="shared-backups"))
    others = ["nightly/dump.sql", "nightly/shop/v-20270101T000000Z-1.tar.zst"]
    for key in others:
        await store._call_with_retries(store._create_multipart_upload, key)
    await node.backups.make(node.scheduled(target), make_backup_run(1))
    assert sorted(await _list_multipart_uploads(store)) == others


async def _list_multipart_uploads(store: S3Store) -> list[str]:
    answer = await store._call_with_retries(lambda: store._client().list_multipart_uploads(Bucket=store._target.bucket))
    return [upload["Key"] for upload in answer.get("Uploads", ())]


@pytest.mark.slow
async def test_a_store_that_does_not_respond_is_reported(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_store, "ATTEMPTS", 1)
    with refusing_server() as server:
        endpoint = f"http://{server}"
        target = S3Target(bucket="backups", endpoint=endpoint, access_key_id="id", secret_key_sealed=b"terces")
        with pytest.raises(StoreError, match=f"bucket 'backups' at {endpoint}: Could not connect"):
            await node.backups.make(node.scheduled(target), make_backup_run(1))


class _WebServer(BaseHTTPRequestHandler):
    """Accepts everything, and keeps nothing."""

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_GET = do_HEAD = do_PUT

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.mark.slow
async def test_a_server_that_is_not_s3_yields_no_backup(node: Node) -> None:
    with ThreadingHTTPServer(("127.0.0.1", 0), _WebServer) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            endpoint = f"http://127.0.0.1:{server.server_port}"
            target = S3Target(bucket="backups", endpoint=endpoint, access_key_id="id", secret_key_sealed=b"terces")
            with pytest.raises(StoreError, match="and has 0"):
                await node.backups.make(node.scheduled(target), make_backup_run(1))
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture
def strict_s3(monkeypatch: pytest.MonkeyPatch) -> Iterator[StrictStore]:
    """A StrictStore that accepts small parts, of 256 KiB."""
    import moto.s3.models
    from moto.server import DomainDispatcherApplication, create_backend_app
    from werkzeug.serving import make_server

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    monkeypatch.setattr(moto.s3.models, "S3_UPLOAD_PART_MIN_SIZE", 256 << 10)
    store = StrictStore(DomainDispatcherApplication(create_backend_app))
    server = make_server("127.0.0.1", 0, store, threaded=True)
    store.url = f"http://127.0.0.1:{server.port}"
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield store
    server.shutdown()
    thread.join()


@pytest.mark.slow
@pytest.mark.parametrize(("has_batches", "requests"), [(True, 2), (False, 6)])
async def test_many_objects_are_deleted_in_batches_if_the_store_supports_it(
    strict_s3: StrictStore, monkeypatch: pytest.MonkeyPatch, has_batches: bool, requests: int
) -> None:
    monkeypatch.setattr(s3_store, "_MAX_DELETED_KEYS", 2)
    strict_s3.deletes_batches = has_batches
    store = S3Store(S3Target(bucket="batches", endpoint=strict_s3.url, access_key_id="id"), "secret", "nightly")
    await store._call_with_retries(lambda: store._client().create_bucket(Bucket="batches"))
    for name in "abcd":
        await write_bytes(store, name, b"")
    await store.remove_many(["a", "b", "missing", "d"])
    assert ([each.name for each in await store.stored()], strict_s3.deletions) == (["c"], requests)


@pytest.mark.slow
async def test_stores_with_stricter_rules_than_moto_work(
    node: Node, strict_s3: StrictStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Object Lock requires a checksum on each put and part, Cloudflare's R2 requires parts of equal size, and MinIO
    lists uploads only by whole keys."""
    target = S3Target(bucket="strict", endpoint=strict_s3.url, access_key_id="id", secret_key_sealed=b"terces")
    schedule = node.scheduled(target)
    store = S3Store(target, "secret", "nightly")
    await store._call_with_retries(lambda: store._client().create_bucket(Bucket="strict"))
    small = await node.backups.make(schedule, make_backup_run(1))
    assert strict_s3.parts == [], "it is put in one piece"

    for began in (2, 3):
        await store._call_with_retries(
            store._create_multipart_upload, f"nightly/{small.stored.replace('1Z-1', f'{began}Z-{began}')}"
        )
    assert len(await _list_multipart_uploads(store)) == 2
    # Parts above this size are buffered on disk.
    monkeypatch.setattr(s3_store, "MIN_PART_BYTES", 100 << 10)
    monkeypatch.setattr(s3_store, "_MIB", 256 << 10)
    killed = BackupResult(
        number=2, node_id="n1", started_at_s=make_backup_run(2).started_at_s, ended_at_s=0, error="node lost"
    )
    large = await node.backups.make(replace(schedule, last=killed), make_backup_run(3))
    assert await _list_multipart_uploads(store) == []
    # Parts are sent concurrently, so only their numbers give the order.
    assert [size for _, size in sorted(strict_s3.parts)] == [256 << 10] * 3 + [large.size_bytes - (768 << 10)]

    strict_s3.may_list_uploads = False
    await node.backups.make(schedule, make_backup_run(4))
    assert len(await node.backups.stored("nightly")) == 3
    await corrupt_and_restore(node, large.stored)


@pytest.mark.slow
async def test_virtual_host_addressing_is_used_when_the_store_or_the_user_requires_it(
    strict_s3: StrictStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "*")
    hosts = []

    async def resolve(host: str, port: int) -> list[Any]:
        hosts.append(host)
        return [ipaddress.ip_address("127.0.0.1")]

    async def pieces() -> AsyncIterator[bytes]:
        yield b"data"

    def open_store(style: Any) -> S3Store:
        endpoint = strict_s3.url.replace("127.0.0.1", "s3.test")
        target = S3Target(bucket="hosted", endpoint=endpoint, access_key_id="id", addressing_style=style)
        hosts.clear()
        return S3Store(target, "secret", "nightly", resolve=resolve)

    store = open_store("auto")
    await store._call_with_retries(lambda: store._client().create_bucket(Bucket="hosted"))
    assert hosts == ["s3.test"], "as in all schedules of earlier versions"
    for strict_s3.path_error in ("SecondLevelDomainForbidden", "PathStyleDomainForbidden", "VirtualHostDomainRequired"):
        await open_store("auto").write(strict_s3.path_error, pieces())
        assert hosts == ["s3.test", "hosted.s3.test", "hosted.s3.test"]
    assert len(await open_store("virtual").stored()) == 3
    assert hosts == ["hosted.s3.test"]
    with pytest.raises(StoreError, match="VirtualHostDomainRequired"):
        await open_store("path").stored()


@pytest.mark.slow
async def test_a_restore_continues_after_its_connection_broke(
    node: Node, strict_s3: StrictStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    from botocore.exceptions import ResponseStreamingError
    from botocore.response import StreamingBody

    target = S3Target(bucket="strict", endpoint=strict_s3.url, access_key_id="id", secret_key_sealed=b"terces")
    store = S3Store(target, "secret", "nightly")
    await store._call_with_retries(lambda: store._client().create_bucket(Bucket="strict"))
    made = await node.backups.make(node.scheduled(target), make_backup_run(1))
    read, calls = StreamingBody.read, 0

    def breaks_off(body: Any, size: int) -> Any:
        nonlocal calls
        calls += 1
        if calls % 3 == 0:
            raise ResponseStreamingError(error="connection reset by peer")
        return read(body, size)

    monkeypatch.setattr(StreamingBody, "read", breaks_off)
    await corrupt_and_restore(node, made.stored)
    assert calls > 4

    def fails(body: Any, size: int) -> Any:
        raise ResponseStreamingError(error="connection reset by peer")

    monkeypatch.setattr(StreamingBody, "read", fails)
    monkeypatch.setattr(retries, "RETRY_S", 0)
    with pytest.raises(BackupStoreFailed, match="connection reset"):
        await node.backups.restore("nightly", made.stored, "v")


def test_multipart_sizing_allows_25_percent_more_data_than_estimated() -> None:
    gib = 1 << 30
    for expected in (0, 16 * gib, 100 * gib, 1000 * gib, 4000 * gib):
        size = s3_store.choose_part_size_bytes(expected)
        assert size % (1 << 20) == 0
        assert size * 1000 >= expected * 1.25
    assert s3_store.choose_part_size_bytes(0) == s3_store.choose_part_size_bytes(12 * gib) == 16 << 20
    assert s3_store.choose_part_size_bytes(10**18) == 5 * gib, "sparse files look larger than any part may be"


async def test_an_endpoint_that_the_library_refuses_fails_only_its_backup():
    store = S3Store(S3Target(bucket="backups", endpoint="http://xn--.test", access_key_id="id"), "secret", "nightly")
    with pytest.raises(StoreError, match="endpoint"):
        await store.stored()


@pytest.mark.slow
async def test_backups_with_one_passphrase_share_a_derived_key_but_no_nonce(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    derived, run_child = [], key_derivation._derive_in_child_process
    monkeypatch.setattr(
        key_derivation, "_derive_in_child_process", lambda *request: derived.append(request) or run_child(*request)
    )
    for number, incremental in enumerate([False, False, True, True], 1):
        schedule = node.scheduled(DirectoryTarget(path=str(tmp_path)), passphrase_sealed=b"pw", incremental=incremental)
        made = await node.backups.make(schedule, make_backup_run(number))
        await node.backups.verify("nightly")
    await corrupt_and_restore(node, made.stored)
    objects = (path for path in (tmp_path / "nightly").rglob("*.sealed*") if "-size-" not in path.name)
    starts = [path.read_bytes()[len(MAGIC) :] for path in objects]
    assert (len(derived), len({start[:16] for start in starts}), len({start[16:40] for start in starts})) == (1, 1, 6)


@pytest.mark.slow
async def test_namespaces_passphrases_and_daemons_share_no_salt() -> None:
    keys = BackupKeyProvider()
    found = [
        await keys.get_encryption_key("a", b"p"),
        await keys.get_encryption_key("b", b"p"),
        await keys.get_encryption_key("a", b"q"),
    ]
    assert len({key.salt for key in (*found, await BackupKeyProvider().get_encryption_key("a", b"p"))}) == 4


@pytest.mark.slow
@pytest.mark.parametrize("incremental", [False, True])
async def test_a_lack_of_memory_for_the_key_is_not_reported_as_damage(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, incremental: bool
) -> None:
    def fail(*_: object) -> bytes:
        raise key_derivation.DerivationFailed("no memory")

    schedule = node.scheduled(DirectoryTarget(path=str(tmp_path)), passphrase_sealed=b"pw", incremental=incremental)
    made = await node.backups.make(schedule, make_backup_run(1))
    monkeypatch.setattr(key_derivation, "derive_cached_key", fail)
    with pytest.raises(StoreError, match=r"^no memory"):
        await node.backups.make(schedule, make_backup_run(2))
    for read in (lambda: node.backups.verify("nightly"), lambda: node.backups.restore("nightly", made.stored, "v")):
        with pytest.raises(BackupStoreFailed, match=r"^no memory"):
            await read()


async def test_downloads_are_serialized_and_do_not_block_a_restore(node: Node, tmp_path: Path) -> None:
    made = await node.backups.make(node.scheduled(DirectoryTarget(path=str(tmp_path))), make_backup_run(1))
    opened_ones = []

    async def stall(read: Any) -> None:
        async with read("nightly", made.stored):
            opened_ones.append(read.__name__)
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        for read in [node.backups.download] * 3 + [node.backups.read] * 3:
            nursery.start_soon(stall, read)
        while len(opened_ones) < 2:
            await trio.testing.wait_all_tasks_blocked(0.05)
        await trio.testing.wait_all_threads_completed()
        nursery.cancel_scope.cancel()
    assert sorted(opened_ones) == ["download", "read"]


async def test_a_failed_part_aborts_a_concurrent_multipart_upload(s3: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(s3_store, "MIN_PART_BYTES", 1 << 20)
    store = S3Store(S3Target(bucket="overlap", endpoint=s3, access_key_id="id"), "secret", "nightly")
    await trio.to_thread.run_sync(lambda: store._client().create_bucket(Bucket="overlap"))
    both = threading.Barrier(2, timeout=60)

    def fail(*_: object) -> None:
        both.wait()
        raise StoreError("the bucket is full")

    monkeypatch.setattr(store, "_upload_part", fail)
    with pytest.raises(StoreError, match="full"):
        await write_bytes(store, "large", bytes(2 << 20))
    assert await store.stored() == await _list_multipart_uploads(store) == []
