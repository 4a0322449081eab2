"""Our zstd frames interoperate with `zstandard`, which the released versions use, and their readers have limits."""

import gc
import io
import tracemalloc
from compression import zstd

import msgspec
import pytest
import zstandard

from api.formats import bounded_zstd
from api.stacks.catalog.sources import _compress_source_files
from runtime.backups.repository.restic.crypto import Corrupt
from runtime.backups.repository.restic.packs import decompress_blob
from runtime.volumes.archives.archive import PeekableReader, compress_chunks, open_compressor, open_decompressor


def test_a_stored_catalog_source_has_the_content_size_that_released_versions_require() -> None:
    files = {"compose.yaml": "services: {}\n" * 100_000}
    assert msgspec.msgpack.decode(zstandard.decompress(_compress_source_files(files, "files"))) == files


@pytest.mark.parametrize("chunks", [[], [b"a" * 300_000, b"b"]], ids=["empty", "large"])
def test_an_archive_is_one_frame_with_a_checksum(chunks: list[bytes]) -> None:
    packed = b"".join(compress_chunks(chunks, "zstd"))
    assert zstandard.get_frame_parameters(packed).has_checksum
    assert zstandard.ZstdDecompressor().decompressobj().decompress(packed) == b"".join(chunks)
    assert open_decompressor(PeekableReader(io.BytesIO(packed))).read(1 << 20) == b"".join(chunks)


def test_an_abandoned_archive_is_not_completed() -> None:
    sink = io.BytesIO()
    open_compressor(sink, "zstd").write(b"half")
    gc.collect()
    assert sink.getvalue() == b""


def test_an_archive_is_expanded_only_as_far_as_it_is_read() -> None:
    reader = open_decompressor(PeekableReader(io.BytesIO(zstd.compress(bytes(64 << 20)))))
    tracemalloc.start()
    try:
        assert reader.read(1000) == bytes(1000)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_a_blob_is_expanded_to_its_declared_size() -> None:
    plain = bytes(range(256)) * 10_000
    packed = zstandard.compress(plain)
    assert b"".join(decompress_blob(packed, len(plain))) == plain
    assert b"".join(decompress_blob(packed, 10)) == plain[:10]
    for damaged, size in ((packed, len(plain) + 1), (packed[:-5], len(plain)), (b"no frame", 1)):
        with pytest.raises(Corrupt):
            list(decompress_blob(damaged, size))


def test_a_truncated_record_is_rejected() -> None:
    with pytest.raises(EOFError):
        bounded_zstd.decompress(zstandard.compress(b"record")[:-1])
