"""Tests the S3 client against overloaded and unreachable stores, and ones with nonstandard listings."""

import pytest
import trio

from runtime.stores import retries, s3_store
from runtime.stores.directory_store import DirectoryStore
from runtime.stores.s3_store import S3Store
from runtime.stores.store import ObjectMissing, StoreError, read_first_bytes, write_bytes
from tests.support.faulty_s3 import FAULTS, serve_faulty_s3

pytestmark = pytest.mark.slow


@pytest.fixture
def server(tmp_path, monkeypatch):
    monkeypatch.setattr(s3_store, "ATTEMPTS", 1)
    with serve_faulty_s3(tmp_path / "bucket") as server:
        yield server


@pytest.fixture
def instant_retry_pauses(monkeypatch):
    """The pauses between attempts take no time, and only they move the clock."""
    pauses = []

    class Clock:
        current_time = staticmethod(lambda: sum(pauses))

        @staticmethod
        async def sleep(seconds):
            pauses.append(seconds)
            await trio.lowlevel.checkpoint()

    monkeypatch.setattr(retries, "trio", Clock)
    return pauses


@pytest.mark.parametrize("fault", FAULTS)
async def test_every_request_survives_minutes_of_transient_errors(server, instant_retry_pauses, fault):
    store = S3Store(server.target, "secret", "nightly", has_worked=True)
    server.choose_fault = lambda _: fault if sum(instant_retry_pauses) < 180 else ""
    for request, expected in (
        (lambda: write_bytes(store, "a", b"0123456789"), 10),
        (lambda: read_first_bytes(store, "a", 100), b"0123456789"),
        (lambda: store.read_range("a", 2, 4), b"2345"),
        (store.list_folders, []),
        (lambda: store.remove("a"), None),
    ):
        instant_retry_pauses.clear()
        assert await request() == expected
        assert sum(instant_retry_pauses) >= 180 or fault == "cut"


@pytest.mark.parametrize("fault", FAULTS)
async def test_the_check_of_an_upload_is_retried_without_an_error_code(server, instant_retry_pauses, fault):
    faults = iter([fault])
    server.choose_fault = lambda method: next(faults, "") if method == "HEAD" else ""
    await S3Store(server.target, "secret", "nightly", has_worked=True).put("a", b"0123456789")
    assert (server.received_bytes, len(instant_retry_pauses)) == (10, 1)


async def test_permanent_errors_are_not_retried_for_long(server, instant_retry_pauses):
    store = S3Store(server.target, "secret", "nightly")
    for fault in ("reset", "403 AccessDenied", "507 InsufficientStorage"):
        server.choose_fault = lambda _, fault=fault: fault
        with pytest.raises(StoreError):
            await store.stored()
    server.choose_fault = lambda _: "503 SlowDown"
    with retries.limit_retries_to_seconds(), pytest.raises(StoreError, match="SlowDown"):
        await store.stored()
    assert not instant_retry_pauses
    with pytest.raises(StoreError, match="SlowDown"):
        await store.stored()
    assert retries.RETRY_S <= sum(instant_retry_pauses) < retries.RETRY_S + 60


async def test_a_truncated_listing_without_a_token_is_continued_or_fails(server):
    store, server.page_size = S3Store(server.target, "secret", "wal"), 2
    for name in ("a", "b/1", "b/2", "b0", "c/1", "d", "e"):
        await store.put(name, b"")
    for server.sends_tokens in (True, False):
        assert [each.name for each in await store.stored()] == ["a", "b0", "d", "e"]
        assert [each.name for each in await store.list_nested()] == ["b/1", "b/2", "c/1"]
        assert await store.list_folders() == ["b", "c"]
    server.knows_start_after = False
    with pytest.raises(StoreError, match="truncated"):
        await store.stored()


async def test_byte_ranges_are_read(server):
    await S3Store(server.target, "secret", "x").put("a", b"0123456789")
    for store in (S3Store(server.target, "secret", "x"), DirectoryStore(str(server.root), "x")):
        found = [await store.read_range("a", *part) for part in ((0, 1), (8, 5), (10, 5), (3, 0))]
        assert found == [b"0", b"89", b"", b""]
        with pytest.raises(ObjectMissing):
            await store.read_range("b", 0, 1)
