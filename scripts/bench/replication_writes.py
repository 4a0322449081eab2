"""Measures the bytes that a replication round writes to the disks, in this version and in a released one.

    .venv/bin/python -m scripts.bench.replication_writes [--rounds 60] [--files 0] [--release COMMIT]

Each version replicates a volume between two pools that it has created. A round has two appended log lines. The figures
are the counters of the pools' loop devices, and include freeing the deleted snapshots. They do not depend on the load.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import trio

from scripts.bench.requirements import require_programs, require_root
from tests.runtime.volumes.mirrors.machines import count_written, open_site, sync_deleted_snapshots
from tests.support.pools import PoolMaker
from tests.support.released import LAST_RELEASE, ROOT, unpack_release

_LINE = b"x" * 60 + b"\n"
_ROUNDS_PER_DAY = 43_200
_TIMEOUT_S = 3600


async def measure(folder: Path, rounds: int, files: int) -> list[float]:
    """Return the bytes per round on the writer and on the replica. `files` further files deepen the pools' trees."""
    with ExitStack() as stack:
        async with open_site(folder, PoolMaker(folder, stack), patience_s=_TIMEOUT_S) as site:
            writer, replica = machines = await site.add("ab")
            (data,) = await site.create(writer)
            for number in range(files):
                (data / f"file-{number}").write_bytes(os.urandom(4096))
            site.arrange(writer, replica)
            totals = []
            # The first rounds have the full copy.
            for count in (3, rounds):
                for _ in range(count):
                    with (data / "log").open("ab") as log:
                        log.write(2 * _LINE)
                    await writer.deliver(replica)
                for machine in machines:
                    sync_deleted_snapshots(machine.root)
                totals.append([count_written(machine.root) for machine in machines])
    return [(after - before) / rounds for before, after in zip(*totals, strict=True)]


def _measure_version(source: Path, settings: argparse.Namespace) -> list[float]:
    """Run this file with the packages in `source`."""
    with tempfile.TemporaryDirectory() as folder:
        options = [f"--rounds={settings.rounds}", f"--files={settings.files}", f"--in-folder={folder}"]
        environment = {**os.environ, "PYTHONPATH": str(source)}
        output = subprocess.check_output([sys.executable, "-P", __file__, *options], env=environment, cwd=source)
    return [float(each) for each in json.loads(output.splitlines()[-1])]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=60)
    parser.add_argument("--files", type=int, default=0, help="further files of 4 KiB in the volume")
    parser.add_argument("--release", default=LAST_RELEASE)
    parser.add_argument("--in-folder", type=Path, help=argparse.SUPPRESS)
    settings = parser.parse_args()
    require_programs("mkfs.btrfs")
    require_root()
    if settings.in_folder:
        print(json.dumps(trio.run(measure, settings.in_folder, settings.rounds, settings.files)))
        return
    with tempfile.TemporaryDirectory() as folder:
        released = _measure_version(unpack_release(Path(folder), settings.release), settings)
    current = _measure_version(ROOT, settings)
    print(f"{'':14}{'writer, kB':>12}{'replica, kB':>13}{'both, GB a day':>16}")
    for name, (writer, replica) in {settings.release: released, "this version": current}.items():
        print(f"{name:14}{writer / 1e3:12.0f}{replica / 1e3:13.0f}{(writer + replica) * _ROUNDS_PER_DAY / 1e9:16.1f}")
    print(f"ratio {sum(current) / sum(released):.2f}")


if __name__ == "__main__":
    main()
