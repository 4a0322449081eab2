"""Compares pgbench in storage pools on different layers with pgbench on plain ext4.

    .venv/bin/python -m scripts.bench.pool_layers [--rounds 7] [--seconds 3]

Each contender has a disk of its own, for which a loop device with direct I/O stands in, on a file without holes.
ext4 has its usual journal there, which the machine's own file system may lack. The servers run without containers.
"""

import argparse
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from msgspec import Struct

from runtime.volumes.pool import image_file, loop_device
from scripts.bench.requirements import require_programs, require_root
from tests.support.postgres import find_postgres

_DISK_MIB, _POOL_MIB = 1600, 1200
_EXT4 = ("mkfs.ext4", "-q", "-b", "4096", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0")


class Layers(Struct, frozen=True):
    """`mkfs` formats the disk. `pool` is "" if the database is directly on it, else how the pool's file is made."""

    mkfs: tuple[str, ...]
    pool: str = ""


PLAIN = "plain ext4"
CONTENDERS = {
    PLAIN: Layers(_EXT4),
    "a file on ext4": Layers(_EXT4, "allocated"),
    "the same, filled with zeros first": Layers(_EXT4, "zeros"),
    "the same, with ext4's fast_commit": Layers((*_EXT4, "-O", "fast_commit"), "allocated"),
    "the same, without ext4's journal": Layers((*_EXT4, "-O", "^has_journal"), "allocated"),
    "a disk of its own": Layers(
        (image_file.MKFS, "--quiet", "--nodiscard", "--metadata", "single", "--nodesize", "4096")
    ),
    "the same, with two copies of metadata": Layers(
        (image_file.MKFS, "--quiet", "--nodiscard", "--metadata", "dup", "--nodesize", "4096")
    ),
}


def run(*command: object) -> str:
    return subprocess.run(list(map(str, command)), check=True, stdout=subprocess.PIPE, text=True, cwd="/").stdout


def write_zeros(file: Path, size_mib: int) -> None:
    run("dd", "if=/dev/zero", f"of={file}", "bs=4M", f"count={size_mib // 4}", "oflag=direct", "status=none")


def mount_layers(stack: ExitStack, folder: Path, layers: Layers) -> Path:
    """Return the directory for the database."""
    disk, pool = folder / "disk", folder / "disk/root"
    disk.mkdir(parents=True)
    write_zeros(folder / "disk.img", _DISK_MIB)
    with loop_device.attach(folder / "disk.img") as device:
        run(*layers.mkfs, device)
        run("mount", "-o", "noatime,nodiscard", device, disk)
    stack.callback(run, "umount", disk)
    if not layers.pool:
        return disk
    pool.mkdir()
    if layers.pool == "zeros":
        write_zeros(disk / "pool.img", _POOL_MIB)
        run(*CONTENDERS["a disk of its own"].mkfs, disk / "pool.img")
    else:
        image_file.create(disk / "pool.img", _POOL_MIB << 20)
    image_file.mount(disk / "pool.img", pool)
    stack.callback(run, "umount", pool)
    return pool


def start_server(stack: ExitStack, directory: Path, programs: Path) -> list[object]:
    """Return the command of pgbench for it."""
    shutil.chown(directory, "postgres")
    as_postgres, data = ("runuser", "-u", "postgres", "--"), directory / "data"
    run(*as_postgres, programs / "initdb", "--no-sync", "--auth", "trust", data)
    control = (*as_postgres, programs / "pg_ctl", "--pgdata", data)
    run(*control, "--log", directory / "log", "--options", f"-h '' -k {directory}", "start")
    stack.callback(run, *control, "--mode", "immediate", "stop")
    pgbench: list[object] = [programs / "pgbench", "--host", directory, "--username", "postgres", "postgres"]
    run(*pgbench, "--initialize", "--quiet", "--scale", 5)
    return pgbench


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in (("rounds", 7), ("seconds", 3), ("clients", 4)):
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args()
    require_programs("pgbench", "mkfs.btrfs")
    require_root()
    server = find_postgres()
    if server is None:
        raise SystemExit("this benchmark needs PostgreSQL's server; on Debian: apt-get install postgresql")
    rates: dict[str, list[float]] = {name: [] for name in CONTENDERS}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="hivemind-layers-", dir="/var/tmp")))
        folder.chmod(0o755)
        commands = {
            name: start_server(stack, mount_layers(stack, folder / str(number), layers), server / "bin")
            for number, (name, layers) in enumerate(CONTENDERS.items())
        }
        for _ in range(options.rounds):
            for name, pgbench in commands.items():
                os.sync()
                output = run(*pgbench, "--no-vacuum", "--client", options.clients, "--time", options.seconds)
                rates[name].append(float(re.findall(r"tps = ([\d.]+)", output)[0]))
    for name, own in rates.items():
        ratios = [one / plain for one, plain in zip(own, rates[PLAIN], strict=True)]
        print(f"{name}: {median(own):.0f} a second, {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
