"""Compares the second backup of a volume with its first, after 1 % of it has changed, and both with restic's.

    .venv/bin/python -m scripts.bench.backups [files] [database] [--gigabytes 5]

`files` has files of 1 MB, of which every hundredth is replaced. `database` has files of 1 GB, in which a random
hundredth of the pages of 8 KiB is overwritten. Half of each page is random, so that it compresses to a half. All
contenders write to a directory on the same disk, and begin without the volume in the page cache. Only restic encrypts.
"""

import argparse
import os
import random
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from runtime.volumes.backups.increment_format import SETTLED_S
from scripts.bench.crowd import Crowd
from scripts.bench.growth_kinds import deploy_app
from scripts.bench.requirements import require_programs
from tests.support.waiting import wait_until

FILE_BYTES = {"files": 10**6, "database": 10**9}
_PAGE_BYTES = 8192
_TIMEOUT_S = 1800.0


def make_pages(count: int) -> bytes:
    return b"".join(os.urandom(_PAGE_BYTES // 2).ljust(_PAGE_BYTES, b"\0") for _ in range(count))


def write_file(path: Path, size_bytes: int) -> None:
    path.parent.mkdir(exist_ok=True)
    with path.open("wb") as file:
        for left in range(size_bytes // _PAGE_BYTES, 0, -128):
            file.write(make_pages(min(left, 128)))


def change_hundredth(files: list[Path], shape: str) -> None:
    if shape == "files":
        for path in files[::100]:
            write_file(path, path.stat().st_size)
        return
    for path in files:
        pages = path.stat().st_size // _PAGE_BYTES
        with path.open("r+b") as file:
            for page in random.Random(path.name).sample(range(pages), pages // 100):
                os.pwrite(file.fileno(), make_pages(1), page * _PAGE_BYTES)


def measure(back_up: Callable[[], object], files: list[Path], target: Path) -> tuple[float, int]:
    """Return the seconds of a backup, and the bytes that it adds to `target`."""

    def count_bytes() -> int:
        return sum(path.stat().st_size for path in target.rglob("*") if path.is_file())

    os.sync()
    for path in files:
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before_bytes, began_s = count_bytes(), time.perf_counter()
    back_up()
    return time.perf_counter() - began_s, count_bytes() - before_bytes


def run_schedule(crowd: Crowd, name: str) -> None:
    call = partial(crowd.call, crowd.node(1))
    path = f"/api/backup-schedules/{name}"
    number = call("POST", f"{path}/run")["number"]
    wait_until(lambda: (call("GET", path)["last"] or {}).get("number") == number, _TIMEOUT_S, name, poll_s=0.1)
    if (last := call("GET", path)["last"])["message"]:
        raise RuntimeError(last["message"])


def make_volume(crowd: Crowd) -> Path:
    """Create the volume `data`, and return its directory."""
    app = deploy_app("app", 1, volumes=[{"name": "data", "mount_path": "/data"}]).body
    crowd.call(crowd.node(1), "POST", "/api/volumes/create", {"name": "data", "node": crowd.node(1).name})
    crowd.call(crowd.node(1), "POST", "/api/deploy", app)
    return Path(wait_until(lambda: next(crowd.node(1).data_dir.glob("**/volumes/*/data"), None), 30, "the volume"))


def compare(shape: str, size_bytes: int, folder: Path) -> None:
    with Crowd(data_dir=folder / "cluster", nodes=1) as crowd:
        root, file_bytes = make_volume(crowd), min(FILE_BYTES[shape], size_bytes)
        files = [root / str(number // 100) / str(number) for number in range(size_bytes // file_bytes)]
        for path in files:
            write_file(path, file_bytes)
        settled_at_s = time.monotonic() + SETTLED_S
        restic = ["restic", "--quiet", "--repo", str(folder / "restic"), "--cache-dir", str(folder / "cache")]
        run = partial(subprocess.run, check=True, stdout=subprocess.DEVNULL, env={**os.environ, "RESTIC_PASSWORD": "x"})
        run([*restic, "init"])
        contenders: dict[str, Callable[[], object]] = {"restic": partial(run, [*restic, "backup", str(root)])}
        for name in ("archive", "incremental"):
            (folder / name).mkdir()
            target = {"type": "directory", "path": str(folder / name)}
            body = {"name": name, "volume": "data", "schedule": "@yearly", "target": target}
            crowd.call(crowd.node(1), "POST", "/api/backup-schedules", body | {"incremental": name == "incremental"})
            contenders[name] = partial(run_schedule, crowd, name)
        firsts = {}
        for name, back_up in contenders.items():
            # At night, most files are older than this, so that their times tell whether they have changed.
            time.sleep(max(0.0, settled_at_s - time.monotonic()) if name == "incremental" else 0)
            firsts[name] = measure(back_up, files, folder / name)
        shutil.rmtree(folder / "archive")
        change_hundredth(files, shape)
        for name, (first_s, first_bytes) in firsts.items():
            line = f"{shape}, {name}: first {first_s:.1f} s and {first_bytes / 1e6:.0f} MB"
            if name != "archive":
                second_s, second_bytes = measure(contenders[name], files, folder / name)
                line += f", second {second_s:.1f} s and {second_bytes / 1e6:.0f} MB:"
                line += f" {second_s / first_s:.3f} of the time, {second_bytes / first_bytes:.3f} of the bytes"
            print(line, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("shapes", nargs="*", metavar="SHAPE", help="files or database; default: both")
    parser.add_argument("--gigabytes", type=float, default=5.0)
    settings = parser.parse_args()
    if unknown := [each for each in settings.shapes if each not in FILE_BYTES]:
        parser.error(f"SHAPE: expected files or database, got {unknown[0]!r}")
    require_programs("restic")
    for shape in settings.shapes or FILE_BYTES:
        with tempfile.TemporaryDirectory(prefix="hivemind-backups-", dir="/var/tmp") as folder:
            compare(shape, int(settings.gigabytes * 1e9), Path(folder))


if __name__ == "__main__":
    main()
