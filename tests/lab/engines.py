"""The container engines that a host of the lab can run: the installed one, or those of other Debian suites.

An engine's packages are unpacked with their dependencies into a directory in the user's cache
(`~/.cache/hivemind/engines`, 250 MB each). Docker's programs are linked to the libraries there, and see the host's
files as the Hivemind daemon does. Podman has that directory as its root file system.

HIVEMIND_TEST_DOCKER_PROGRAMS names a directory with another Docker's programs, such as its static binaries. That adds
the engines `custom` and `custom-nftables`.

As a program, this prints two lines about the default engine: its daemon.json, and the directory with its programs,
which is empty for the installed one.
"""

import fcntl
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from tests.lab.commands import LabError, run

_RECIPE = 1
"""To be increased when `_unpack` changes, so that cached directories are not used any more."""
_MERGED = ("bin", "lib", "lib64", "sbin")
_ACCOUNTS = {"passwd": "root:x:0:0:root:/root:/bin/sh\n", "group": "root:x:0:\ndocker:x:999:\n"}
_DOCKER = ("docker.io", "containerd", "runc", "iptables")
_DOCKER_PROGRAMS = ("dockerd", "docker-proxy", "containerd", "containerd-shim-runc-v2", "runc")
_PODMAN = ("podman", "crun", "netavark", "aardvark-dns", "iptables", "nftables")


@dataclass(frozen=True)
class EngineRelease:
    """
    Attributes:
        suite: the Debian suite of the packages; empty for the engine that is installed on this machine.
        containerd_store: Docker stores images in containerd, which is the default from Docker 29 on.
        folder: the directory with the programs of a Docker that is not packaged.
        firewall_backend: the setting of that name, which Docker 29 has added; empty for the default.
    """

    name: str
    suite: str = ""
    containerd_store: bool = False
    podman: bool = False
    folder: Path | None = None
    firewall_backend: str = ""

    @property
    def packages(self) -> tuple[str, ...]:
        return _PODMAN if self.podman else _DOCKER

    @property
    def settings(self) -> dict[str, object]:
        """The content of Docker's daemon.json."""
        store = (
            {"features": {"containerd-snapshotter": True}} if self.containerd_store else {"storage-driver": "overlay2"}
        )
        return {**store, **({"firewall-backend": self.firewall_backend} if self.firewall_backend else {})}

    def root(self) -> Path | None:
        """The directory with the engine, which is filled at the first use; None for the installed one. Raises
        LabError."""
        return _unpacked(self.suite, self.packages) if self.suite else None

    def programs(self) -> Path | None:
        """The directory to put first in PATH for a Docker that is not installed, or else None. Raises LabError."""
        if self.folder:
            return self.folder
        root = None if self.podman else self.root()
        return None if root is None else make_once(f"{root.name}-programs", lambda work: _link_programs(root, work))


RELEASES = {
    release.name: release
    for release in (
        EngineRelease("installed"),
        EngineRelease("docker-26", "trixie"),
        EngineRelease("docker-28", "forky"),
        EngineRelease("docker-28-containerd", "forky", containerd_store=True),
        EngineRelease("podman-4", "bookworm", podman=True),
        EngineRelease("podman-5", "trixie", podman=True),
    )
}
if _folder := os.environ.get("HIVEMIND_TEST_DOCKER_PROGRAMS"):
    RELEASES |= {
        name: EngineRelease(name, containerd_store=True, folder=Path(_folder), firewall_backend=backend)
        for name, backend in (("custom", ""), ("custom-nftables", "nftables"))
    }
INSTALLED = RELEASES["installed"]


def choose_default() -> EngineRelease:
    """Return the engine that HIVEMIND_TEST_ENGINE names, or else the newest Docker that this machine can get.

    It stores images in containerd, as new installations of Docker do.
    """
    if name := os.environ.get("HIVEMIND_TEST_ENGINE"):
        if name not in RELEASES:
            raise LabError(f"HIVEMIND_TEST_ENGINE: expected one of {', '.join(RELEASES)}, got {name!r}")
        return RELEASES[name]
    return INSTALLED if why_no_releases() else RELEASES["docker-28-containerd"]


def why_no_releases() -> str | None:
    """Why engines of other suites cannot be used on this machine; None if they can."""
    if shutil.which("apt-get") is None or not _archive():
        return "engines of other Debian suites require apt-get with Debian's archive"
    return None if shutil.which("patchelf") else "engines of other Debian suites require patchelf"


def unpack_package(suite: str, package: str, *companions: str, architecture: str = "") -> Path:
    """Return a directory with packages of a Debian suite and their dependencies. Raises LabError.

    It is cached by the name of `package`, so increase `_RECIPE` after changing its `companions`.
    """
    return _unpacked(suite, (package, *companions), architecture)


def bootstrap_debian(suite: str) -> Path:
    """Return a minimal root file system of a Debian suite, with apt's lists. Do not change it. Raises LabError."""

    def make(work: Path) -> None:
        run(["debootstrap", "--variant=minbase", suite, work / "root", _archive().split()[-1]])
        shutil.copy("/etc/resolv.conf", work / "root/etc/resolv.conf")
        # As in Debian's images for containers.
        (work / "root/etc/dpkg/dpkg.cfg.d/lab").write_text("force-unsafe-io\n")
        (work / "root/usr/sbin/policy-rc.d").write_text("#!/bin/sh\nexit 101\n")
        (work / "root/usr/sbin/policy-rc.d").chmod(0o755)
        run(["chroot", work / "root", "apt-get", "-q", "update"])

    return make_once(f"{suite}-minimal-root-{_RECIPE}", make)


@cache
def _unpacked(suite: str, packages: tuple[str, ...], architecture: str = "") -> Path:
    reason = why_no_releases()
    if reason:
        raise LabError(reason)
    name = "-".join(filter(None, (suite, architecture, packages[0], str(_RECIPE))))
    return make_once(name, lambda work: _unpack(suite, packages, architecture, work))


def make_once(name: str, make: Callable[[Path], None]) -> Path:
    """Return a directory of the cache. If it is missing, `make` creates it as `root` in the directory that it gets."""
    kept = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "hivemind", "engines")
    kept.mkdir(parents=True, exist_ok=True)
    root = kept / name
    # Several test runs may need the directory at once. It is renamed into place only when complete.
    with (kept / f"{root.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            with tempfile.TemporaryDirectory(dir=kept, prefix="new-") as work:
                make(Path(work))
                (Path(work) / "root").rename(root)
    return root


def _unpack(suite: str, packages: tuple[str, ...], architecture: str, work: Path) -> None:
    """Unpacks the packages and all of their dependencies into `work`/root."""
    root, lists, archives = work / "root", work / "lists", work / "archives"
    for folder in (lists / "partial", archives / "partial", root / "etc"):
        folder.mkdir(parents=True)
    (work / "status").touch()
    (work / "sources.list").write_text(f"deb {_archive()} {suite} main\n")
    options: dict[str, Path | str] = {
        "Dir::Etc::SourceList": work / "sources.list",
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::Etc::PreferencesParts": "/dev/null",
        "Dir::State::Lists": lists,
        "Dir::State::Status": work / "status",
        "Dir::Cache::Archives": archives,
        "Dir::Cache::PkgCache": "",
        "Dir::Cache::SrcPkgCache": "",
    }
    if architecture:
        options |= {"APT::Architecture": architecture, "APT::Architectures": architecture}
    apt = ["apt-get", "-q", *(f"-o{name}={value}" for name, value in options.items())]
    run([*apt, "update"])
    run([*apt, "install", "--yes", "--download-only", "--no-install-recommends", *packages])
    for name in _MERGED:
        (root / "usr" / name).mkdir(parents=True)
        (root / name).symlink_to(f"usr/{name}")
    for archive in archives.glob("*.deb"):
        run(["dpkg-deb", "--extract", archive, root])
    # Do what the packages' installation scripts would do.
    for name, text in _ACCOUNTS.items():
        (root / "etc" / name).write_text(text)
    for name in ("iptables", "ip6tables"):
        for command in (name, f"{name}-save", f"{name}-restore"):
            (root / "usr/sbin" / command).symlink_to("xtables-nft-multi")
    for empty in ("dev", "mnt", "proc", "run", "sys", "tmp", "var/lib/containerd", "var/lib/docker", "var/tmp"):
        (root / empty).mkdir(parents=True, exist_ok=True)
    (root / "etc/os-release").write_text(f"ID=debian\nPRETTY_NAME={suite}\n")
    (root / "etc/containers").mkdir(exist_ok=True)
    (root / "etc/containers/containers.conf").write_text('[network]\nnetwork_backend = "netavark"\n')


def copy_program(packages: Path, name: str, folder: Path) -> Path:
    """Copy a program of the unpacked `packages` to `folder`, linked to their libraries, and return the copy.

    A wrapper that calls the dynamic linker would not do: dockerd, runc and Python run their own file again.
    """
    linker = next(packages.glob("usr/lib/*-linux-gnu/ld-linux*"))
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(next(packages.glob(f"usr/*bin/{name}")), folder)
    run(["patchelf", "--set-interpreter", linker, "--force-rpath", "--set-rpath", linker.parent, folder / name])
    return folder / name


def _link_programs(packages: Path, work: Path) -> None:
    folder = work / "root"
    for name in _DOCKER_PROGRAMS:
        copy_program(packages, name, folder)
    shutil.copy(packages / "usr/bin/tini-static", folder / "docker-init")


@cache
def _archive() -> str:
    """The Debian archive that this machine uses, with the signing keys, for sources.list; empty if there is none."""
    targets = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages", "Origin: Debian"]
    done = subprocess.run(targets, capture_output=True, text=True)
    uris = [uri for uri in done.stdout.split() if "security" not in uri]
    return f"[signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] {uris[0]}" if uris else ""


if __name__ == "__main__":
    print(json.dumps(choose_default().settings), choose_default().programs() or "", sep="\n")
