"""Root file systems of Debian 13 with its kernel, and the disks of virtual machines that are made of them.

All work here runs on this machine's processor, in a chroot: an emulated one takes ten times as long. Root file systems
are kept in the user's cache (`~/.cache/hivemind/virtual`, about 1 GB each).
"""

import fcntl
import hashlib
import os
import shutil
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.lab.commands import run

ENVIRONMENT = ("PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8")
_RECIPE = 1
"""To be increased when the making of a root changes, so that cached directories are not used any more."""
_SUITE, _NEXT_SUITE = "trixie", "forky"
_ARCHIVE = "http://deb.debian.org/debian"
_BOOTSTRAPPED = "systemd,systemd-sysv,udev,dbus,kmod,iproute2,procps,curl,ca-certificates"
_SERVER = ("linux-image-cloud-amd64", "initramfs-tools", "zstd", "qemu-guest-agent", "python3", "apparmor")
"""The kernel of Debian's images for clouds, and what else they have that matters here."""
_FILES = {
    "etc/dpkg/dpkg.cfg.d/lab": "force-unsafe-io\n",
    "etc/initramfs-tools/conf.d/lab": "MODULES=list\nCOMPRESSLEVEL=1\nRESUME=none\n",
    "usr/share/initramfs-tools/modules.d/lab": "virtio_pci\nvirtio_blk\next4\n",
    "etc/fstab": "/dev/vda / ext4 defaults 0 0\n",
}
_TIMERS = ("apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "fstrim.timer")
_DISK_SIZE = "20G"


@dataclass(frozen=True)
class System:
    """The packages of a machine, beside those that all have.

    Attributes:
        downloaded: wait in apt's cache with their dependencies, since the machines do not reach the archive.
        newer: are installed from Debian's next suite.
    """

    installed: tuple[str, ...] = ()
    downloaded: tuple[str, ...] = ()
    newer: tuple[str, ...] = ()

    def make_root(self) -> Path:
        """Returns the cached root file system, which must not be changed. The first call takes some minutes."""
        return _cache(hashlib.sha256(repr(self).encode()).hexdigest()[:12], self._add_packages)

    def _add_packages(self, root: Path) -> None:
        run(["cp", "-a", _cache("server", _make_server), root])
        # This machine may use a mirror whose lists are older than the archive allows.
        (root / "etc/apt/apt.conf.d/lab").write_text(run(["apt-config", "dump", "Acquire::Check-Valid-Until"]) + "\n")
        _install(root, *self.installed)
        if self.newer:
            source = root / "etc/apt/sources.list.d/next.list"
            source.write_text(f"deb {_ARCHIVE} {_NEXT_SUITE} main\n")
            run_inside(root, "apt-get", "-q", "update")
            _install(root, "--target-release", _NEXT_SUITE, *self.newer)
            source.unlink()
            run_inside(root, "apt-get", "-q", "update")
        run_inside(root, "apt-get", "clean")
        _install(root, "--download-only", *self.downloaded)


def run_inside(root: Path, *argv: str) -> str:
    """Runs a program of `root`, and returns its output. Nothing that it starts outlives it. Raises LabError."""
    apart = ["unshare", "--pid", "--fork", "--kill-child", f"--mount-proc={root}/proc"]
    return run([*apart, "chroot", root, "env", "-i", *ENVIRONMENT, "DEBIAN_FRONTEND=noninteractive", *argv])


def write_disk(system: System, disk: Path, prepare: Callable[[Path], None]) -> None:
    """Writes a sparse file with an ext4 file system: the root of `system`, with the changes that `prepare` makes."""
    lower = system.make_root()
    with tempfile.TemporaryDirectory(dir=disk.parent) as folder:
        root, written, work = (Path(folder, name) for name in ("root", "written", "work"))
        for each in (root, written, work):
            each.mkdir()
        run(["mount", "-t", "overlay", "-o", f"lowerdir={lower},upperdir={written},workdir={work}", "disk", root])
        try:
            prepare(root)
            run(["mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", "-d", root, disk, _DISK_SIZE])
        finally:
            run(["umount", root])


def _cache(name: str, make: Callable[[Path], None]) -> Path:
    kept = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "hivemind", "virtual")
    kept.mkdir(parents=True, exist_ok=True)
    root = kept / f"{_SUITE}-{name}-{_RECIPE}"
    with (kept / f"{root.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            with tempfile.TemporaryDirectory(dir=kept, prefix="new-") as work:
                make(Path(work) / "root")
                (Path(work) / "root").rename(root)
    return root


def _bootstrap(root: Path) -> None:
    run(["debootstrap", "--variant=minbase", f"--include={_BOOTSTRAPPED}", _SUITE, root, _ARCHIVE])


def _make_server(root: Path) -> None:
    run(["cp", "-a", _cache("minimal", _bootstrap), root])
    shutil.copy("/etc/resolv.conf", root / "etc/resolv.conf")
    for name, text in _FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    run_inside(root, "apt-get", "-q", "update")
    _install(root, *_SERVER)
    run_inside(root, "apt-get", "clean")
    # The generator reads the machine's address from the kernel's command line.
    run_inside(root, "systemctl", "enable", "systemd-networkd", "systemd-network-generator")
    run_inside(root, "systemctl", "mask", *_TIMERS)
    (root / "etc/hostname").unlink(missing_ok=True)


def _install(root: Path, *arguments: str) -> None:
    """Installs packages without starting their services."""
    policy = root / "usr/sbin/policy-rc.d"
    policy.write_text("#!/bin/sh\nexit 101\n")
    policy.chmod(0o755)
    run_inside(root, "apt-get", "-q", "install", "--yes", "--no-install-recommends", *arguments)
    policy.unlink()
