"""Machines with a fresh Debian of their own: systemd, apt and nothing of this project.

    with DebianLab(3) as lab:
        lab.machine(1).copy(package, "/root")
        lab.machine(1).shell("apt-get install -y /root/hivemind.deb && systemctl status hivemind")

Each machine has a network namespace at the lab's switch, and a root file system above a shared one. That one is made by
debootstrap at the first use and kept in the user's cache. The machines do not reach the archive, so it also has the
packages that `DOWNLOADED` names, with their dependencies, in apt's cache.
"""

import fcntl
import os
import shutil
import signal
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.lab.cgroups import find_cgroups
from tests.lab.commands import LabError, first_child, run, send_signal, wait_for
from tests.lab.place import fresh_place
from tests.lab.switch import Switch

_RECIPE = 5
"""To be increased when `_make` changes, so that cached directories are not used any more."""
_SUITE = "bookworm"
_ARCHIVE = "http://deb.debian.org/debian"
_INSTALLED = ("systemd", "systemd-sysv", "dbus", "iproute2", "procps", "curl")
"""What Debian's own images for servers have, too."""
DOWNLOADED = (
    "python3",
    "btrfs-progs",
    "docker.io",
    "nftables",
    "iptables",
    "haproxy",
    "keepalived",
    "wireguard-tools",
    "python3-venv",
)
_BOOT_S = 60.0
_INIT = Path(__file__).with_name("debianinit.sh")


def why_no_debian() -> str | None:
    """Why such machines cannot run here; None if they can."""
    if os.geteuid() != 0:
        return "machines with a Debian of their own need root"
    return None if shutil.which("debootstrap") else "debootstrap is missing"


class Machine:
    def __init__(self, number: int, folder: Path, address: str) -> None:
        self.number = number
        self.name = f"m{number}"
        self.address = address
        self.folder = folder
        self.root = folder / "root"
        self.first: subprocess.Popen[bytes] | None = None
        self.boots = 0

    def argv(self, argv: Sequence[str]) -> list[str]:
        """The command line that runs `argv` on the machine, with root's usual environment."""
        init = first_child(self.first.pid) if self.first is not None else None
        if init is None:
            raise LabError(f"{self.name} is off")
        path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        enter = ["nsenter", "-t", str(init), "-m", "-u", "-i", "-n", "-p", "-C", "--"]
        return [*enter, "env", "--chdir=/root", "-i", path, "HOME=/root", "LANG=C.UTF-8", *argv]

    def shell(self, command: str, *, check: bool = True) -> str:
        """Runs a command as root would type it, and returns its output. Raises LabError if it fails."""
        return run(self.argv(["bash", "-c", command]), check=check)

    def copy(self, file: Path, folder: str) -> None:
        shutil.copy(file, self.root / folder.lstrip("/"))


class DebianLab:
    """To be used as a context manager: at its end everything is removed.

    `shared`: directories of this machine that all machines can read at the same paths.

    A machine that reboots itself comes back: in a pid namespace, reboot(2) only ends the first process.
    """

    def __init__(self, machines: int, *, shared: Sequence[Path] = ()) -> None:
        self._shared = shared
        self.place = fresh_place()
        self._switch = Switch(self.place)
        self._power = threading.Lock()
        self._cgroups = find_cgroups(self.place.prefix)
        self.machines = [
            Machine(number, self.place.root / f"m{number}", self._switch.address(number))
            for number in range(1, machines + 1)
        ]

    def machine(self, number: int) -> Machine:
        return self.machines[number - 1]

    def __enter__(self) -> Self:
        reason = why_no_debian()
        if reason:
            raise LabError(reason)
        debian = shared_root()
        try:
            self._switch.up()
            for number, machine in enumerate(self.machines, 1):
                self._switch.plug(number)
                self._mount(machine, debian)
                self.power_on(machine)
        except BaseException:
            self._down()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._down()

    def _mount(self, machine: Machine, debian: Path) -> None:
        folder = machine.folder
        # Engines cannot keep their layers on an overlay.
        kept = [Path("var/lib/docker"), Path("var/lib/containerd")]
        for name in ("root", "written", "work", *(each.name for each in kept)):
            (folder / name).mkdir(parents=True)
        layers = f"lowerdir={debian},upperdir={folder / 'written'},workdir={folder / 'work'}"
        run(["mount", "-t", "overlay", "-o", layers, machine.name, machine.root])
        for path in kept:
            (machine.root / path).mkdir(parents=True, exist_ok=True)
            run(["mount", "--bind", folder / path.name, machine.root / path])
        for path in self._shared:
            run(["mount", "--mkdir", "-o", "bind,ro", path, machine.root / path.relative_to("/")])
        (machine.root / "etc/hostname").write_text(f"{machine.name}\n")
        names = "".join(f"{other.address} {other.name}\n" for other in self.machines)
        (machine.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")
        (machine.root / "etc/resolv.conf").write_text(f"nameserver {self.place.gateway}\n")

    def power_on(self, machine: Machine) -> None:
        """Start a machine that is off, and wait until it has booted."""
        with self._power:
            self._start(machine)

        def booted() -> bool:
            assert machine.first is not None
            if machine.first.poll() is not None:
                raise LabError(f"{machine.name} did not boot: {(machine.folder / 'boot.log').read_text()[-500:]}")
            try:
                return machine.shell("systemctl is-system-running", check=False) in ("running", "degraded")
            except LabError:
                return False

        wait_for(booted, _BOOT_S, f"the boot of {machine.name}", 0.1)

    def power_off(self, machine: Machine) -> None:
        """Kill all processes of a machine. Its disk keeps all that was written, also without a sync."""
        with self._power:
            self._kill(machine)
            self._reset(machine)

    def _kill(self, machine: Machine) -> None:
        first, machine.first = machine.first, None
        if first is not None:
            if (init := first_child(first.pid)) is not None:
                send_signal(init, signal.SIGKILL)
            first.wait(_BOOT_S)

    def _reset(self, machine: Machine) -> None:
        """Remove what only a kernel's memory has: cgroups, addresses, interfaces and rules."""
        self._cgroups.remove(machine.name)
        self._switch.unplug(machine.number)
        self._switch.plug(machine.number)

    def _restart_after_reboot(self, machine: Machine, first: subprocess.Popen[bytes]) -> None:
        # The kernel ends the first process by SIGHUP for a reboot, and `unshare` passes the signal on.
        if first.wait() == -signal.SIGHUP:
            with self._power:
                if machine.first is first:
                    self._reset(machine)
                    self._start(machine)

    def _start(self, machine: Machine) -> None:
        folder, number = machine.folder, machine.number
        entrances = [str(path) for path in self._cgroups.make(machine.name)]
        enter = 'while [ "$1" != -- ]; do echo 0 > "$1"; shift; done; shift; exec "$@"'
        first = [
            *("nsenter", f"--net=/run/netns/{self._switch.netns(number)}"),
            *("unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork"),
            *("--kill-child=KILL", "--propagation", "private"),
            *(str(_INIT), machine.name, str(machine.root), self._cgroups.mounts()),
        ]
        with (folder / "boot.log").open("wb") as log:
            machine.first = subprocess.Popen(
                ["sh", "-c", enter, "sh", *entrances, "--", *first],
                start_new_session=True,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        machine.boots += 1
        threading.Thread(target=self._restart_after_reboot, args=(machine, machine.first), daemon=True).start()

    def _down(self) -> None:
        with self._power:
            for machine in self.machines:
                self._kill(machine)
        self._switch.down(range(1, len(self.machines) + 1))
        for machine in self.machines:
            for mount in ("root/var/lib/docker", "root/var/lib/containerd", "root"):
                run(["umount", "-l", machine.folder / mount], check=False)
        shutil.rmtree(self.place.root, ignore_errors=True)
        self._cgroups.remove()


@cache
def shared_root() -> Path:
    """The shared root file system. The first call on a machine takes a minute."""
    kept = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "hivemind", "debian")
    kept.mkdir(parents=True, exist_ok=True)
    root = kept / f"{_SUITE}-{_RECIPE}"
    with (kept / f"{root.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            with tempfile.TemporaryDirectory(dir=kept, prefix="new-") as work:
                _make(Path(work) / "root")
                (Path(work) / "root").rename(root)
    return root


def _make(root: Path) -> None:
    run(["debootstrap", "--variant=minbase", f"--include={','.join(_INSTALLED)}", _SUITE, root, _ARCHIVE])
    shutil.copy("/etc/resolv.conf", root / "etc/resolv.conf")
    # As in Debian's images for containers: nothing here must survive a power failure.
    (root / "etc/dpkg/dpkg.cfg.d/lab").write_text("force-unsafe-io\n")
    for action in (["update"], ["install", "--yes", "--download-only", *DOWNLOADED]):
        run(["chroot", root, "apt-get", "-q", *action])
