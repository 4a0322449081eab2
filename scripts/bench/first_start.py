"""Compares the time from a fresh clone to a node that answers with that of the last release.

    .venv/bin/python -m scripts.bench.first_start [dev] [install] [--rounds 3]

`dev` runs `./scripts/dev --runtime process` on this machine until its three nodes are ready, with empty caches, and
downloads the libraries from pip's index. `install` runs `./scripts/install` on a fresh Debian until its API answers.
That machine has all packages and libraries on its disk, so the time has no download. Both use the commit HEAD.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from scripts.bench.requirements import require_programs, require_root
from tests.lab.debian import DebianLab
from tests.support.addresses import free_addresses
from tests.support.cluster import API_PORT, PEER_PORT
from tests.support.released import LAST_RELEASE, unpack_release
from tests.support.waiting import wait_until
from tests.support.wheels import LOCKS, collect_downloads, collect_wheels, find_pip, format_offline_variables

COMMITS = ("HEAD", LAST_RELEASE)


def time_dev(commit: str, folder: Path) -> float:
    with tempfile.TemporaryDirectory(dir=folder) as name:
        clone = unpack_release(Path(name, "clone"), commit)
        network = free_addresses(3, (API_PORT, PEER_PORT))[0].rpartition(".")[0]
        command = ["./scripts/dev", "--runtime", "process", "--network", network]
        environment = {**os.environ, "XDG_CACHE_HOME": f"{name}/cache"}
        began_s = time.perf_counter()
        with subprocess.Popen(
            command, cwd=clone, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
        ) as dev:
            assert dev.stdout is not None
            is_ready = any(b"nodes are ready" in line for line in dev.stdout)
            took_s = time.perf_counter() - began_s
            dev.terminate()
            dev.communicate()
        if not is_ready:
            raise SystemExit(f"./scripts/dev of {commit} has ended with {dev.returncode}")
        return took_s


def write_locks(clone: Path) -> None:
    """Derive the lock files that `collect_wheels` reads, for a release that has only scripts/requirements.txt."""
    (clone / "scripts/locks").mkdir()
    lock = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--universal", "--python-version=3.11"]
    lock += ["--generate-hashes", "--constraint=scripts/requirements.txt"]
    for name, source in {"build": LOCKS / "build.in", "uv": LOCKS / "uv.in", "program": "pyproject.toml"}.items():
        subprocess.run([*lock, f"--output-file=scripts/locks/{name}.txt", str(source)], cwd=clone, check=True)


def time_install(commit: str, folder: Path) -> float:
    archive = folder / f"{commit}.tar"
    if not archive.exists():
        clone = unpack_release(folder / commit / "clone", commit)
        if commit == "HEAD":
            collect_downloads(folder / commit / "wheels")
        else:
            # This release runs on the system's Python.
            write_locks(clone)
            collect_wheels(clone, folder / commit / "wheels", find_pip(folder / commit))
        subprocess.run(["tar", "-C", folder / commit, "-cf", archive, "clone", "wheels"], check=True)
    with DebianLab(1) as lab:
        machine = lab.machine(1)
        machine.copy(archive, "/root")
        # Without a network, each `apt-get update` would wait 7 s for its retries.
        machine.shell("echo 'Acquire::Retries 0;' >/etc/apt/apt.conf.d/retries")
        machine.shell(f"tar -xf {archive.name} && sync")
        began_s = time.perf_counter()
        machine.shell(f"{format_offline_variables('/root/wheels')} clone/scripts/install")
        ask = f"curl -fs http://127.0.0.1:{API_PORT}/api/health"
        wait_until(lambda: machine.shell(ask, check=False), 120, "the API", poll_s=0.1)
        return time.perf_counter() - began_s


WAYS = {"dev": time_dev, "install": time_install}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ways", nargs="*", metavar="WAY", help="dev or install; default: both")
    parser.add_argument("--rounds", type=int, default=3)
    settings = parser.parse_args()
    if unknown := [way for way in settings.ways if way not in WAYS]:
        parser.error(f"WAY: expected dev or install, got {unknown[0]!r}")
    if settings.ways != ["dev"]:
        require_programs("debootstrap")
        require_root()
    with tempfile.TemporaryDirectory(prefix="hivemind-first-start-") as folder:
        for way in settings.ways or WAYS:
            pairs = [[WAYS[way](commit, Path(folder)) for commit in COMMITS] for _ in range(settings.rounds)]
            now_s, before_s = (median(side) for side in zip(*pairs, strict=True))
            ratio = median(now / before for now, before in pairs)
            print(f"{way}: {now_s:.1f} s beside {before_s:.1f} s of {LAST_RELEASE}: {ratio:.2f}", flush=True)


if __name__ == "__main__":
    main()
