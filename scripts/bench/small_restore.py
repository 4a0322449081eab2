"""Compares a restore of small files by `compression.zstd` with the same restore by the `zstandard` library.

    .venv/bin/python -m scripts.bench.small_restore [--files 10000] [--bytes 2048] [--rounds 7]

The standard library needs a new decompressor for each blob, while `zstandard` reuses one. The contenders take turns in
one process. The repository and the restored files are in memory (/dev/shm), so that no disk or network hides the
difference. The result is the median of the ratios of their CPU times; above 1, the standard library is slower.
"""

import argparse
import random
import shutil
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from unittest.mock import patch

import trio
import zstandard

from hivemind.node.memory_tuning import tune_malloc
from runtime.backups.repository.restic import blobs, packs
from tests.support.repositories import back_up, make_repository


class LibraryDecompressor(threading.local):
    """Decompresses blobs with one `zstandard` context for each thread."""

    def __init__(self) -> None:
        self._context = zstandard.ZstdDecompressor()

    def decompress(self, packed: bytes, size: int) -> bytes:
        return self._context.stream_reader(packed).read(size) if size else packed


def write_files(root: Path, count: int, size: int) -> None:
    """Write files of hexadecimal digits, which compress to a half."""
    for number in range(count):
        path = root / str(number // 100) / str(number)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(random.Random(number).randbytes(size // 2).hex())


async def compare(work: Path, rounds: int) -> None:
    repository, library = await make_repository(work / "repository"), LibraryDecompressor()
    point = await back_up(repository, "shop", {"data": work / "volume"})

    async def measure_cpu_s(decompress_blob: Callable[[bytes, int], Iterable[bytes]]) -> float:
        target = Path(tempfile.mkdtemp(dir=work))
        with patch.object(blobs, "decompress_blob", decompress_blob):
            started_s = time.process_time()
            await repository.restore_files(point, point.volumes[0], target)
            cpu_s = time.process_time() - started_s
        shutil.rmtree(target)
        return cpu_s

    ratios = []
    await measure_cpu_s(packs.decompress_blob)
    for _ in range(rounds):
        standard_s = await measure_cpu_s(packs.decompress_blob)
        library_s = await measure_cpu_s(lambda packed, size: [library.decompress(packed, size)])
        ratios.append(standard_s / library_s)
        print(f"compression.zstd {standard_s:.3f} s, zstandard {library_s:.3f} s")
    print(f"ratio {statistics.median(ratios):.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=10_000)
    parser.add_argument("--bytes", type=int, default=2048)
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    tune_malloc()
    with tempfile.TemporaryDirectory(dir="/dev/shm") as work:
        write_files(Path(work, "volume"), arguments.files, arguments.bytes)
        trio.run(compare, Path(work), arguments.rounds)


if __name__ == "__main__":
    main()
