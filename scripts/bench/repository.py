"""Compares the backup repository with restic: a first backup, one after 1 % of the files has changed, and a restore.

    .venv/bin/python -m scripts.bench.repository [--gigabytes 2] [--latency-ms 50] [--rounds 1] [--database-mb 100]

Each gigabyte has 50,000 files, which compress to a half. Both contenders encrypt, and reach Garage through a relay that
adds the latency to each round trip. Each step is a new process, whose time, CPU time and peak memory are reported; the
files are in the page cache. Like a daemon, Hivemind's process is given the key, while restic derives it in about 0.5 s.
Run it at two sizes to see whether the memory grows.

Then 100 rows with random keys are inserted into a SQLite database, which is backed up to a directory. The frozen pass
after those inserts is compared with that of the format before feature level 7.
"""

from __future__ import annotations

import argparse
import os
import queue
import random
import socket
import socketserver
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import trio

from consensus.model.recovery_point import make_point_id
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.increment_format import SETTLED_S
from scripts.bench.requirements import require_programs
from tests.support.garage import BUCKET, serve_garage, why_no_garage
from tests.support.repositories import back_up, make_repository
from tests.support.restic import run_restic

_FILE_BYTES, _ROW_BYTES = 20_000, 210
_STEP = """
import os, sys, trio
from pathlib import Path
from consensus.model.backup import S3Target
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.location import S3Location
from tests.support.repositories import back_up

async def main(url, bucket, prefix, key_file, action, path=""):
    target = S3Target(bucket=bucket, prefix=prefix, endpoint=url, access_key_id=os.environ["AWS_ACCESS_KEY_ID"])
    location = S3Location(target, os.environ["AWS_SECRET_ACCESS_KEY"])
    if action == "init":
        return Path(key_file).write_bytes((await Repository.create(location, "x", "bench")).key)
    repository = Repository(location, Path(key_file).read_bytes(), "bench", Path(f"{key_file}-cache"))
    if action == "backup":
        return await back_up(repository, "shop", {"data": Path(path)})
    point = await repository.find_point("shop")
    await repository.restore_files(point, point.volumes[0], Path(path))

trio.run(main, *sys.argv[1:])
"""


def forward(source: socket.socket, sink: socket.socket, delay_s: float) -> None:
    """Pass bytes on `delay_s` after their arrival, without limiting the bandwidth."""
    waiting: queue.Queue[tuple[float, bytes]] = queue.Queue(256)

    def receive() -> None:
        with suppress(OSError):
            while data := source.recv(1 << 20):
                waiting.put((time.monotonic() + delay_s, data))
        waiting.put((0, b""))

    threading.Thread(target=receive, daemon=True).start()
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due_s, data in iter(waiting.get, (0, b"")):
            if (left_s := due_s - time.monotonic()) > 0:
                time.sleep(left_s)
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


@contextmanager
def add_latency(url: str, round_trip_s: float) -> Iterator[str]:
    """Yield the URL of a relay to a server on this machine."""

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            time.sleep(round_trip_s)  # TCP's handshake
            with socket.create_connection(("127.0.0.1", urlsplit(url).port or 80)) as server:
                threading.Thread(target=forward, args=(self.request, server, round_trip_s / 2), daemon=True).start()
                forward(server, self.request, round_trip_s / 2)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay:
        relay.daemon_threads = True
        relay.socket.listen(64)
        threading.Thread(target=relay.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{relay.server_address[1]}"
        finally:
            relay.shutdown()


def write_files(root: Path, numbers: range) -> None:
    for number in numbers:
        path, size = root / str(number // 100) / str(number), random.Random(number).randrange(2 * _FILE_BYTES)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(size // 2).ljust(size, b"\0"))


def measure(command: list[str], environment: dict[str, str], folder: Path) -> tuple[float, float, float]:
    """Return the seconds, the CPU seconds and the peak MiB of a command."""
    os.sync()
    with tempfile.NamedTemporaryFile("r") as report:
        # A direct child would inherit the peak memory of this process.
        timed = ["time", "--format", "%e %U %S %M", "--output", report.name, *command]
        subprocess.run(timed, env=environment, cwd=folder, check=True, stdout=subprocess.DEVNULL)
        seconds, user_s, system_s, peak_kib = map(float, report.read().split())
    return seconds, user_s + system_s, peak_kib / 1024


def compare(folder: Path, files: int, latency_s: float, rounds: int) -> None:
    root, results = folder / "volume", defaultdict(list)
    write_files(root, range(files))
    with serve_garage(folder / "garage") as garage, add_latency(garage.url, latency_s) as url:
        environment = os.environ | {
            "AWS_ACCESS_KEY_ID": garage.key_id,
            "AWS_SECRET_ACCESS_KEY": garage.secret,
            "AWS_DEFAULT_REGION": "us-east-1",
            "RESTIC_PASSWORD": "x",
            "RESTIC_CACHE_DIR": str(folder / "cache"),
            "PYTHONPATH": str(Path(__file__).parents[2]),
        }
        # At night, most files are older than this, so that their times tell whether they have changed.
        time.sleep(SETTLED_S)
        for number in range(rounds):
            programs = {
                "hivemind": [sys.executable, "-c", _STEP, url, BUCKET, f"hivemind-{number}", str(folder / "key")],
                "restic": ["restic", "--quiet", "--repo", f"s3:{url}/{BUCKET}/restic-{number}"],
            }
            order = sorted(programs, reverse=bool(number % 2))
            for name in order:
                measure([*programs[name], "init"], environment, root)
                results["backup", name].append(measure([*programs[name], "backup", "."], environment, root))
            write_files(root, range(0, files, 100))
            for name in order:
                results["1 % changed", name].append(measure([*programs[name], "backup", "."], environment, root))
            for name in order:
                (copy := folder / f"{name}-{number}").mkdir()
                words = ["restore", *(["latest", "--target"] if name == "restic" else []), str(copy)]
                results["restore", name].append(measure([*programs[name], *words], environment, root))
                subprocess.run(["diff", "--recursive", "--brief", root, copy], check=True)
    print(f"{files} files, medians of {rounds} round(s), load {os.getloadavg()[1]:.1f} on {os.cpu_count()} cores")
    for step in dict.fromkeys(step for step, _ in results):
        ours, theirs = ([*map(statistics.median, zip(*results[step, name], strict=True))] for name in programs)
        figures = zip(ours, theirs, ("s", "s of CPU", "MiB"), strict=True)
        print(
            f"{step}, hivemind / restic:",
            "; ".join(f"{a:.1f} / {b:.1f} {unit} = {a / b:.2f}" for a, b, unit in figures),
        )


def insert_rows(path: Path, count: int) -> None:
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE IF NOT EXISTS rows (key TEXT UNIQUE, body TEXT)")
        rows = ((os.urandom(16).hex(), os.urandom(30).hex() * 2) for _ in range(count))
        database.executemany("INSERT INTO rows VALUES (?, ?)", rows)


def measure_folder(folder: Path) -> int:
    return sum(each.stat().st_size for each in folder.rglob("*") if each.is_file())


async def time_freeze(repository: Repository, root: Path) -> float:
    async with repository.begin_files("frozen", make_point_id(time.time(), ""), None, volume="data") as backup:
        await backup.upload(root)
        insert_rows(root / "app.db", 100)
        began_s = time.perf_counter()
        await backup.stage(root)
        return time.perf_counter() - began_s


def compare_increments(folder: Path, megabytes: float) -> None:
    (root := folder / "database").mkdir()
    insert_rows(root / "app.db", round(megabytes * 1e6 / _ROW_BYTES))
    ours, theirs, sizes = folder / "ours", folder / "theirs", []
    repository = trio.run(make_repository, ours)
    run_restic(theirs, "init")
    for count in (0, 100):
        insert_rows(root / "app.db", count)
        trio.run(back_up, repository, "shop", {"data": root})
        run_restic(theirs, "backup", root)
        sizes.append((measure_folder(ours) / 1e6, measure_folder(theirs) / 1e6))
    print(f"SQLite with {measure_folder(root) / 1e6:.0f} MB, hivemind / restic:")
    increments = sizes[1][0] - sizes[0][0], sizes[1][1] - sizes[0][1]
    for step, (a, b) in (("first backup", sizes[0]), ("100 inserts", increments)):
        print(f"{step}: {a:.1f} / {b:.1f} MB = {a / b:.2f}")
    times_s: dict[bool, list[float]] = {True: [], False: []}
    for repository.writes_restic in (True, False) * 3:
        times_s[repository.writes_restic].append(trio.run(time_freeze, repository, root))
    new_s, old_s = map(min, times_s.values())
    print(f"frozen pass, restic's format / the earlier one: {new_s:.3f} / {old_s:.3f} s = {new_s / old_s:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=2.0)
    parser.add_argument("--latency-ms", type=float, default=50.0)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--database-mb", type=float, default=100.0)
    settings = parser.parse_args()
    files = round(settings.gigabytes * 1e9 / _FILE_BYTES)
    if files < 1 or settings.rounds < 1 or settings.latency_ms < 0:
        parser.error("expected --gigabytes and --rounds above 0, and --latency-ms of at least 0")
    require_programs("restic", "time")
    if problem := why_no_garage():
        sys.exit(problem)
    with tempfile.TemporaryDirectory(prefix="hivemind-repository-", dir="/var/tmp") as folder:
        compare(Path(folder), files, settings.latency_ms / 1000, settings.rounds)
        compare_increments(Path(folder), settings.database_mb)


if __name__ == "__main__":
    main()
