"""Measures the backup repository.

    .venv/bin/python -m scripts.bench.repository [restic] [daemon] [index] [database] [--gigabytes 2] [--keep FOLDER]

restic    Compares a first backup, one after 1 % of the files has changed, and a restore with restic's. Each gigabyte
          has 50,000 files, which compress to a half. Both contenders encrypt, and reach Garage through a relay that
          adds the latency to each round trip. Each step is a new process, whose time, CPU time and peak memory are
          reported; the files are in the page cache. Like a daemon, Hivemind's process tunes malloc and is given the
          key, while restic derives it in about 0.5 s. Run it at two sizes to see whether the memory grows.
daemon    Times the whole `hivemind backup run` for the same files and store, with its scans, frozen pass and prune.
          The daemon is real, and its container engine is simulated.
index     Backs up 10 unchanged files into a directory with the synthetic index of 500 GB, also with version 0.7.0.
database  Inserts 100 rows with random keys into a SQLite database, which is backed up to a directory. The frozen pass
          after those inserts is compared with that of the format before feature level 7.

With `--keep`, later runs reuse the generated files and repositories, and skip the steps that have created them.
"""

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
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import trio

from consensus.model.recovery_point import make_point_id
from runtime.backups.repository.repository import Repository
from runtime.backups.repository.restic.crypto import OVERHEAD_BYTES, compute_content_id
from runtime.backups.repository.restic.packs import IndexFile, PackBlobEntry, PackBlobList, compute_pack_size
from runtime.backups.repository.restic.store import ResticStore
from runtime.stores.location import DirectoryLocation
from runtime.volumes.backups.increment_format import SETTLED_S
from scripts.bench.backups import make_volume
from scripts.bench.crowd import Crowd
from scripts.bench.machine_load import processes_cpu_s
from scripts.bench.requirements import require_programs
from tests.support.garage import BUCKET, Garage, serve_garage, why_no_garage
from tests.support.released import RELEASES, ROOT, unpack_release
from tests.support.repositories import PASSPHRASE, back_up, make_repository
from tests.support.restic import run_restic

Figures = tuple[float, float, float]
_PARTS = ("restic", "daemon", "index", "database")
_PACKS_PER_GB, _BLOBS_PER_PACK = 64, 16
_FILE_BYTES, _ROW_BYTES = 20_000, 210
_STEP = """
import os, sys, trio
from pathlib import Path
from consensus.log.feature_levels import LEVEL
from consensus.model.backup import S3Target
from consensus.model.cluster import Cluster
from consensus.store.state import State
from hivemind.backups.inventory_recording import record_inventory
from hivemind.node.memory_tuning import tune_malloc
from runtime.backups.repository.repository import Repository
from runtime.stores.location import S3Location
from tests.support.repositories import back_up

async def main(url, bucket, prefix, key_file, action, path=""):
    target = S3Target(bucket=bucket, prefix=prefix, endpoint=url, access_key_id=os.environ["AWS_ACCESS_KEY_ID"])
    location = S3Location(target, os.environ["AWS_SECRET_ACCESS_KEY"])
    if action == "init":
        return Path(key_file).write_bytes((await Repository.create(location, "x", "bench")).key)
    repository = Repository(location, Path(key_file).read_bytes(), "bench", Path(f"{key_file}-cache"))
    if action == "backup":
        await back_up(repository, "shop", {"data": Path(path)})
        keys = dict.fromkeys(("ca_certificate_pem", "ca_key_sealed", "token_key_sealed", "join_secret_sealed"), b"")
        cluster = Cluster(id="bench", epoch="", created_at_s=0, **keys, join_secret_hash="", feature_level=LEVEL)
        return await record_inventory(repository, State(cluster=cluster), wal_of=["shop"])
    point = await repository.find_point("shop")
    # As in a daemon, the size of the tree is determined first.
    await repository.restore_files(point, point.volumes[0], Path(path), reserve=lambda size: trio.sleep(0))

tune_malloc()
trio.run(main, *sys.argv[1:])
"""
_INDEX_STEP = """
import sys, trio
from pathlib import Path
from runtime.backups.repository.repository import Repository
# This also runs on 0.7.0, which defines DirectoryLocation in another module.
from tests.support.repositories import DirectoryLocation, back_up

location, cache = DirectoryLocation(Path("repository").absolute()), Path(sys.argv[1]).absolute()
trio.run(back_up, Repository(location, Path("key").read_bytes(), "first", cache), "shop", {"data": Path("volume")})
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


def measure(command: list[str], environment: dict[str, str], folder: Path) -> Figures:
    """Return the seconds, the CPU seconds and the peak MiB of a command."""
    os.sync()
    with tempfile.NamedTemporaryFile("r") as report:
        # A direct child would inherit the peak memory of this process.
        timed = ["time", "--format", "%e %U %S %M", "--output", report.name, *command]
        subprocess.run(timed, env=environment, cwd=folder, check=True, stdout=subprocess.DEVNULL)
        seconds, user_s, system_s, peak_kib = map(float, report.read().split())
    return seconds, user_s + system_s, peak_kib / 1024


def report(results: Mapping[tuple[str, str], Sequence[Figures]], other: str) -> None:
    """Print the medians of each step for Hivemind and the `other` contender."""
    for step in dict.fromkeys(step for step, _ in results):
        ours, theirs = (map(statistics.median, zip(*results[step, name], strict=True)) for name in ("hivemind", other))
        figures = zip(ours, theirs, ("s", "s of CPU", "MiB"), strict=True)
        ratios = "; ".join(f"{a:.1f} / {b:.1f} {unit} = {a / b:.3f}" for a, b, unit in figures)
        print(f"{step}, hivemind / {other}: {ratios}", flush=True)


def warm_up(root: Path) -> None:
    """Load the inodes into the kernel's cache, so that the first contender does not pay for that alone."""
    subprocess.run(["du", "--summarize", root], check=True, stdout=subprocess.DEVNULL)


def provide_volume(root: Path, files: int) -> None:
    if not root.exists():
        write_files(unfinished := root.with_suffix(".unfinished"), range(files))
        # At night, most files are older than this, so that their times tell whether they have changed.
        time.sleep(SETTLED_S)
        unfinished.rename(root)


def compare_restic(folder: Path, garage: Garage, url: str, files: int, rounds: int) -> None:
    root, results = folder / "volume", defaultdict(list)
    environment = os.environ | {
        "AWS_ACCESS_KEY_ID": garage.key_id,
        "AWS_SECRET_ACCESS_KEY": garage.secret,
        "AWS_DEFAULT_REGION": "us-east-1",
        "RESTIC_PASSWORD": "x",
        "RESTIC_CACHE_DIR": str(folder / "cache"),
        "PYTHONPATH": str(ROOT),
    }
    programs = {
        "hivemind": [sys.executable, "-c", _STEP, url, BUCKET, "hivemind", str(folder / "key")],
        "restic": ["restic", "--quiet", "--repo", f"s3:{url}/{BUCKET}/restic"],
    }
    if not (folder / "key").exists():
        for name, program in programs.items():
            measure([*program, "init"], environment, root)
            results["first backup", name].append(measure([*program, "backup", "."], environment, root))
    # The copies are deleted last, because ext4 creates files slowly after many deletions.
    with tempfile.TemporaryDirectory(dir=folder) as copies:
        for number in range(rounds):
            order = sorted(programs, reverse=bool(number % 2))
            write_files(root, range(0, files, 100))
            for name in order:
                warm_up(root)
                results["1 % changed", name].append(measure([*programs[name], "backup", "."], environment, root))
            for name in order:
                (copy := Path(copies, f"{name}-{number}")).mkdir()
                words = ["restore", *(["latest", "--target"] if name == "restic" else []), str(copy)]
                results["restore", name].append(measure([*programs[name], *words], environment, root))
                subprocess.run(["diff", "--recursive", "--brief", root, copy], check=True)
        report(results, "restic")


def time_daemon(folder: Path, garage: Garage, url: str, files: int, rounds: int) -> None:
    with tempfile.TemporaryDirectory(dir=folder) as home, Crowd(data_dir=Path(home), nodes=1) as crowd:
        root, node = make_volume(crowd), crowd.node(1)
        target = {"type": "s3", "bucket": BUCKET, "prefix": Path(home).name, "endpoint": url}
        target |= {"access_key_id": garage.key_id, "secret_access_key": garage.secret}

        def run() -> tuple[float, float]:
            warm_up(root)
            os.sync()
            began_s, cpu_s = time.perf_counter(), processes_cpu_s([node.pid])
            if (done := crowd.cli(1, "backup", "run", timeout_s=3600)).returncode:
                raise RuntimeError(done.stdout + done.stderr)
            return time.perf_counter() - began_s, processes_cpu_s([node.pid]) - cpu_s

        (folder / "volume").rename(root / "files")
        try:
            crowd.call(node, "PUT", "/api/backups/policy", {"target": target, "passphrase": PASSPHRASE})
            results = {"first backup": [run()], "1 % changed": []}
            for _ in range(rounds):
                write_files(root / "files", range(0, files, 100))
                results["1 % changed"].append(run())
        finally:
            (root / "files").rename(folder / "volume")
    for step, runs in results.items():
        seconds, cpu_s = map(statistics.median, zip(*runs, strict=True))
        print(f"{step}, `backup run`: {seconds:.1f} s; {cpu_s:.1f} s of the daemon's CPU", flush=True)


def write_synthetic_index(repository: Path, key: bytes, packs: int) -> None:
    """Add index files for blobs of 1 MiB. Their packs are sparse files of the right size."""
    path, length = "clusters/first/restic/shop", (1 << 20) + OVERHEAD_BYTES
    store, run = ResticStore(DirectoryLocation(repository), key, path, None), make_point_id(time.time(), "")
    for _ in range(packs):
        blobs = [
            PackBlobEntry(os.urandom(32).hex(), "data", number * length, length) for number in range(_BLOBS_PER_PACK)
        ]
        listed = PackBlobList(os.urandom(32).hex(), blobs)
        sealed = store.key.encrypt_json(IndexFile([listed], run))
        (repository / path / "index" / compute_content_id(sealed)).write_bytes(sealed)
        (pack := repository / path / "data" / listed.id[:2] / listed.id).parent.mkdir(exist_ok=True)
        with pack.open("wb") as file:
            file.truncate(compute_pack_size(blobs))


def compare_index(folder: Path, gigabytes: int, rounds: int) -> None:
    steps, results = ["filled cache"] * rounds, defaultdict(list)
    if not (folder / "key").exists():
        write_files(folder / "volume", range(10))
        repository = trio.run(make_repository, folder / "repository")
        trio.run(back_up, repository, "shop", {"data": folder / "volume"})
        write_synthetic_index(folder / "repository", repository.key, gigabytes * _PACKS_PER_GB)
        unpack_release(folder / "release", RELEASES[7])
        (folder / "key").write_bytes(repository.key)
        steps.insert(0, "empty cache")
    for step in steps:
        for name, source in (("hivemind", ROOT), ("0.7.0", folder / "release")):
            command = [sys.executable, "-c", _INDEX_STEP, f"cache-{name}"]
            warm_up(folder)
            figures = measure(command, os.environ | {"PYTHONPATH": str(source)}, folder)
            results[f"index of {gigabytes} GB, {step}", name].append(figures)
    report(results, "0.7.0")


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
    parser.add_argument("parts", nargs="*", default=_PARTS, metavar="PART")
    parser.add_argument("--keep", type=Path, metavar="FOLDER")
    parser.add_argument("--index-gigabytes", type=int, default=500)
    parser.add_argument("--gigabytes", type=float, default=2.0)
    parser.add_argument("--latency-ms", type=float, default=50.0)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--database-mb", type=float, default=100.0)
    settings = parser.parse_args()
    files = round(settings.gigabytes * 1e9 / _FILE_BYTES)
    if files < 1 or settings.rounds < 1 or settings.latency_ms < 0:
        parser.error("expected --gigabytes and --rounds above 0, and --latency-ms of at least 0")
    if unknown := set(settings.parts).difference(_PARTS):
        parser.error(f"expected parts among {', '.join(_PARTS)}, got {min(unknown)}")
    require_programs("restic", "time")
    with_s3 = [part for name, part in (("daemon", time_daemon), ("restic", compare_restic)) if name in settings.parts]
    if with_s3 and (problem := why_no_garage()):
        sys.exit(problem)
    with tempfile.TemporaryDirectory(prefix="hivemind-repository-", dir="/var/tmp") as temporary:
        home = (settings.keep or Path(temporary)).absolute()
        if "index" in settings.parts:
            compare_index(home / f"index-{settings.index_gigabytes}", settings.index_gigabytes, settings.rounds)
        if "database" in settings.parts:
            compare_increments(Path(temporary), settings.database_mb)
        if with_s3:
            provide_volume((folder := home / f"files-{files}") / "volume", files)
            with serve_garage(folder / "garage") as garage, add_latency(garage.url, settings.latency_ms / 1000) as url:
                for part in with_s3:
                    part(folder, garage, url, files, settings.rounds)
    print(f"medians of {settings.rounds} round(s), load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores")


if __name__ == "__main__":
    main()
