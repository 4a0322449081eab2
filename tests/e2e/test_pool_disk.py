"""The installer formats an empty disk for the storage pool, and no other. Loop devices stand in for disks."""

from __future__ import annotations

import hashlib
import os
import subprocess
from contextlib import ExitStack

import pytest

from runtime.volumes.pool import loop
from tests.e2e.installed import PASSWORD, install, pack_checkout
from tests.lab.debian import DebianLab, why_no_debian
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]
USES = {
    "mkfs.ext4 -q /dev/disk0": "has a signature of ext4",
    # Read-only, because the kernel initializes the inode tables of a writable ext4 within seconds of the mount.
    "mount -o ro /dev/disk0 /mnt": "is mounted",
    "umount /mnt && wipefs -qa /dev/disk0 && mkswap -q /dev/disk0": "has a signature of swap",
    "wipefs -qa /dev/disk0 && head -c 4096 /dev/urandom >/dev/disk0": "has data in its first MiB",
}
"""Each command gives the disk another use, for which it must be refused."""


def read_start(device):
    with device.open("rb") as disk:
        return hashlib.sha256(disk.read(4 << 20)).digest()


def test_only_an_empty_disk_becomes_the_pool(tmp_path):
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    archive, options = pack_checkout(tmp_path), "--config config.yaml --pool-disk /dev/disk0"
    with ExitStack() as stack:
        with (tmp_path / "disk").open("wb") as file:
            file.truncate(1 << 30)
        stack.callback((tmp_path / "disk").unlink)
        device = stack.enter_context(loop.attach(tmp_path / "disk"))
        machine, number = stack.enter_context(DebianLab(1)).machine(1), device.stat().st_rdev
        machine.shell(f"mknod {device} b {os.major(number)} {os.minor(number)} && ln -s {device} /dev/disk0")
        (machine.root / "root/config.yaml").write_text(f"runtime: process\nadmin_password: {PASSWORD}")
        assert "is no block device" in install(machine, archive, f"{options}1", check=False)
        for command, reason in USES.items():
            machine.shell(f"{command} && sync")
            before = read_start(device)
            assert f"expected an empty disk, but /dev/disk0 {reason}" in install(machine, archive, options, check=False)
            assert read_start(device) == before
        assert not (machine.root / "etc/hivemind").exists()

        subprocess.run(["dd", "if=/dev/zero", f"of={device}", "bs=1M", "count=4", "status=none"], check=True)
        assert "Formatting /dev/disk0" in install(machine, archive, options)
        machine.shell(f"hivemind login --password '{PASSWORD}'")
        wait_until(lambda: "ledger" in machine.shell("hivemind volume create ledger --pooled", check=False), 60)
        machine.shell("hivemind run --name app -v ledger:/data hivemind/sleeper sleep 600")
        assert machine.shell("stat -f -c %T /var/lib/hivemind-disk/hivemind-pool/root/volumes/*/data") == "btrfs"
        assert "pool.img" not in machine.shell("ls /var/lib/hivemind/pool/")

        assert "Formatting" not in install(machine, archive, options), "a repeated command keeps the data"
        assert machine.shell("grep -c hivemind-disk /etc/fstab /etc/hivemind/config.yaml -h").split() == ["1", "1"]
        assert "hivemind.service" in machine.shell("systemctl show -p Before 'var-lib-hivemind\\x2ddisk.mount'")
