"""Checks an installer's option `--pool-disk` on a machine of `DebianLab`. A loop device stands in for the disk."""

import hashlib
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from runtime.volumes.pool import loop_device
from tests.lab.debian import DebianLab, Machine, why_no_debian
from tests.support.waiting import wait_until

USES = {
    "mkfs.ext4 -q /dev/disk0": "has a signature of ext4",
    # Read-only, because the kernel initializes the inode tables of a writable ext4 within seconds of the mount.
    "mount -o ro /dev/disk0 /mnt": "is mounted",
    "umount /mnt && wipefs -qa /dev/disk0 && mkswap -q /dev/disk0": "has a signature of swap",
    "wipefs -qa /dev/disk0 && head -c 4096 /dev/urandom >/dev/disk0": "has data in its first MiB",
}
"""Each command gives the disk another use, for which it must be refused."""


@contextmanager
def open_machine_with_disk(folder: Path) -> Iterator[tuple[Machine, Path]]:
    """Yield a machine, and the device that it has as /dev/disk0. Skips the test where machines cannot run."""
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    with ExitStack() as stack:
        with (folder / "disk").open("wb") as file:
            file.truncate(1 << 30)
        stack.callback((folder / "disk").unlink)
        device = stack.enter_context(loop_device.attach(folder / "disk"))
        machine, number = stack.enter_context(DebianLab(1)).machine(1), device.stat().st_rdev
        machine.shell(f"mknod {device} b {os.major(number)} {os.minor(number)} && ln -s {device} /dev/disk0")
        yield machine, device


def install_on_empty_disk(machine: Machine, device: Path, install: Callable[..., str]) -> None:
    """Check that the disk is refused while it has another use, then empty it and install.

    `install(options, check=True)` runs the installer, and returns what it prints.
    """
    assert "is no block device" in install("--pool-disk /dev/disk01", check=False)
    for command, reason in USES.items():
        machine.shell(f"{command} && sync")
        before = _read_start(device)
        assert f"expected an empty disk, but /dev/disk0 {reason}" in install("--pool-disk /dev/disk0", check=False)
        assert _read_start(device) == before
    assert not (machine.root / "etc/hivemind").exists()

    subprocess.run(["dd", "if=/dev/zero", f"of={device}", "bs=1M", "count=4", "status=none"], check=True)
    assert "Formatting /dev/disk0" in install("--pool-disk /dev/disk0")


def check_pool(machine: Machine, image: str) -> None:
    """Check that an app's volume is on the disk. Needs a login."""
    wait_until(lambda: "ledger" in machine.shell("hivemind volume create ledger --pooled", check=False), 60)
    machine.shell(f"hivemind run --name app -v ledger:/data {image} sleep 600")
    assert machine.shell("stat -f -c %T /var/lib/hivemind-disk/hivemind-pool/root/volumes/*/data") == "btrfs"
    assert "pool.img" not in machine.shell("ls /var/lib/hivemind/pool/")
    assert "hivemind.service" in machine.shell("systemctl show -p Before 'var-lib-hivemind\\x2ddisk.mount'")


def check_repeated_installation(machine: Machine, install: Callable[..., str]) -> None:
    """Check that a second installation keeps the disk and its settings."""
    assert "Formatting" not in install("--pool-disk /dev/disk0"), "a repeated command keeps the data"
    assert machine.shell("grep -c hivemind-disk /etc/fstab /etc/hivemind/config.yaml -h").split() == ["1", "1"]
    assert "hivemind.service" in machine.shell("systemctl show -p Before 'var-lib-hivemind\\x2ddisk.mount'")


def _read_start(device: Path) -> bytes:
    with device.open("rb") as disk:
        return hashlib.sha256(disk.read(4 << 20)).digest()
