"""Virtual machines under qemu: Debian 13 with its own kernel, modules, cgroup v2 and systemd.

    with VirtualLab(1, System(installed=("btrfs-progs",))) as lab:
        lab.machine(1).shell("modprobe btrfs")
        lab.machine(1).reboot()

The machines are at the lab's switch, so they reach only each other and `lab.place.observer`. Commands take the way of
qemu's guest agent, which no firewall closes. If KVM is missing or fails, or with HIVEMIND_TEST_EMULATE=1, the processor
is emulated, and ten times as slow: do in `prepare` whatever needs no kernel.
"""

import base64
import json
import os
import platform
import secrets
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.lab.commands import LabError, run, wait_for
from tests.lab.debian import why_no_debian
from tests.lab.disks import ENVIRONMENT, System, write_disk
from tests.lab.place import fresh_place
from tests.lab.switch import Switch

_QEMU = "qemu-system-x86_64"
_MEMORY = "2G"
_BOOT_S, _COMMAND_S, _ANSWER_S, _POLL_S = 900.0, 2400.0, 120.0, 0.5
_KVM_BOOT_S = 120.0
"""A boot with KVM takes seconds. Nested KVM can also hang without reporting an error."""
_KVM_ERRORS = ("KVM internal error", "KVM: entry failed", "kvm run failed")
"""Messages after which qemu pauses the machine and keeps running."""
_BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


def why_no_virtual_machines() -> str | None:
    """Why such machines cannot run here; None if they can."""
    if platform.machine() != "x86_64":
        return "virtual machines need an x86-64 processor"
    missing = [program for program in (_QEMU, "qemu-img", "mkfs.ext4") if shutil.which(program) is None]
    return f"virtual machines need {', '.join(missing)}" if missing else why_no_debian()


def _can_try_kvm() -> bool:
    return os.environ.get("HIVEMIND_TEST_EMULATE") != "1" and os.access("/dev/kvm", os.R_OK | os.W_OK)


class VirtualMachine:
    def __init__(self, number: int, folder: Path, address: str) -> None:
        self.name = f"m{number}"
        self.address = address
        self.folder = folder
        self._qemu: subprocess.Popen[bytes] | None = None

    def shell(self, command: str, *, check: bool = True) -> str:
        """Runs a command as root would type it, and returns its output. Raises LabError if it fails."""
        argv = ["--chdir=/root", "-i", *ENVIRONMENT, "bash", "-o", "pipefail", "-c", command]
        started = self._ask("guest-exec", {"path": "/usr/bin/env", "arg": argv, "capture-output": True})
        end_s = time.monotonic() + _COMMAND_S
        while not (status := self._ask("guest-exec-status", started))["exited"]:
            if time.monotonic() > end_s:
                raise LabError(f"{self.name}: {command}: no end within {_COMMAND_S} s")
            time.sleep(_POLL_S)
        out, err = (base64.b64decode(status.get(key, "")).decode(errors="replace") for key in ("out-data", "err-data"))
        if check and status.get("exitcode") != 0:
            raise LabError(f"{self.name}: {command}: {status.get('exitcode', 'killed')}: {out}{err}")
        return out.strip()

    def reboot(self) -> None:
        """Shuts the system down in order, and returns when it has started all its services again."""
        before, boots = self.shell(_BOOT_ID), self._count_boots()
        # The delay lets the agent answer first.
        self.shell("systemd-run --on-active=2 --timer-property=AccuracySec=1 systemctl reboot")
        wait_for(lambda: self._count_boots() > boots, _BOOT_S, f"the shutdown of {self.name}", _POLL_S)
        self.wait_for_boot()
        if self.shell(_BOOT_ID) == before:
            raise LabError(f"{self.name} has not rebooted")

    def start(self, disk: Path, root: Path, switch: Switch, port: str, *, uses_kvm: bool) -> None:
        """Boots the kernel of `root` on a new copy of `disk`, with its network card at `port` of the switch."""
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir()
        own = self.folder / "disk.qcow2"
        run(["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", disk, own])
        network = f"[Match]\nName=en*\n[Network]\nAddress={self.address}/24\nGateway={switch.place.gateway}\n"
        credential = f"systemd.set_credential_binary=network.network.lan:{base64.b64encode(network.encode()).decode()}"
        kernel = f"root=/dev/vda rw console=ttyS0 quiet systemd.hostname={self.name} {credential}"
        kernel += " systemd.getty_auto=no systemd.mask=getty.target"
        if uses_kvm:
            processor = ["-accel", "kvm", "-cpu", "host"]
        else:
            processor = ["-accel", "tcg"]
            # At fixed addresses, qemu translates a program once, and not at each of its starts.
            kernel += " norandmaps mitigations=off"
            kernel += " systemd.default_device_timeout_sec=600"
        mac = ":".join(f"{byte:02x}" for byte in b"\x02\x99" + socket.inet_aton(self.address))
        argv = [
            *("nsenter", f"--net=/run/netns/{switch.place.switch}", "setpriv", "--pdeathsig", "KILL"),
            *(_QEMU, "-nodefaults", "-display", "none", *processor, "-m", _MEMORY),
            *("-kernel", f"{root}/vmlinuz", "-initrd", f"{root}/initrd.img", "-append", kernel),
            *("-drive", f"file={own},if=virtio,cache=unsafe", "-device", "virtio-rng-pci"),
            *("-netdev", f"tap,id=lan,ifname={port},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=lan,mac={mac},romfile="),
            *("-serial", f"file:{self.folder}/console.log", "-device", "virtio-serial-pci"),
            *("-chardev", f"socket,id=agent,path={self.folder}/agent,server=on,wait=off"),
            *("-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"),
        ]
        with (self.folder / "qemu.log").open("wb") as log:
            self._qemu = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_for_boot(self, timeout_s: float = _BOOT_S) -> None:
        """Returns when the system has started its services. Raises LabError, at once if qemu or KVM has failed."""

        def answers() -> bool:
            is_off = self._qemu is None or self._qemu.poll() is not None
            log = (self.folder / "qemu.log").read_text()
            if is_off or any(error in log for error in _KVM_ERRORS):
                raise LabError(f"{self.name} has stopped: {log}")
            try:
                self._ask("guest-ping", {}, timeout_s=5)
            except LabError:
                return False
            return True

        try:
            wait_for(answers, timeout_s, f"the boot of {self.name}", _POLL_S)
        except LabError as error:
            raise LabError(f"{error}\n{self._read_console()[-2000:]}") from None
        self.shell("systemctl is-system-running --wait", check=False)

    def stop(self) -> None:
        """Cuts the power."""
        if self._qemu is not None:
            self._qemu.kill()
            self._qemu.wait()

    def _read_console(self) -> str:
        console = self.folder / "console.log"
        return console.read_text(errors="replace") if console.exists() else ""

    def _count_boots(self) -> int:
        return self._read_console().count("reboot: Restarting system")

    def _ask(self, command: str, arguments: dict[str, Any], timeout_s: float = _ANSWER_S) -> Any:
        """Returns the answer of the guest agent. Raises LabError."""
        mark = secrets.token_hex(8)
        try:
            with socket.socket(socket.AF_UNIX) as agent, agent.makefile("rb") as lines:
                agent.settimeout(timeout_s)
                agent.connect(str(self.folder / "agent"))
                agent.sendall(json.dumps({"execute": command, "arguments": arguments, "id": mark}).encode() + b"\n")
                # Answers to requests that have timed out may come first.
                answer = next((json.loads(line) for line in lines if mark.encode() in line), {"error": "it has ended"})
        except OSError as error:
            raise LabError(f"the agent of {self.name} does not respond: {error}") from error
        if "error" in answer:
            raise LabError(f"the agent of {self.name}: {command}: {answer['error']}")
        return answer["return"]


class VirtualLab:
    """To be used as a context manager: at its end everything is removed.

    `prepare` gets the root file system of all machines before their first boot, and may change it, as by `run_inside`.
    """

    def __init__(self, machines: int, system: System, prepare: Callable[[Path], None] = lambda root: None) -> None:
        self._system, self._prepare = system, prepare
        self.place = fresh_place()
        self._switch = Switch(self.place)
        self._cleanup = ExitStack()
        self.machines = [
            VirtualMachine(number, self.place.root / f"m{number}", self._switch.address(number))
            for number in range(1, machines + 1)
        ]

    def machine(self, number: int) -> VirtualMachine:
        return self.machines[number - 1]

    def __enter__(self) -> Self:
        if reason := why_no_virtual_machines():
            raise LabError(reason)
        with ExitStack() as cleanup:
            self.place.root.mkdir()
            cleanup.callback(shutil.rmtree, self.place.root)
            disk = self.place.root / "disk.raw"
            write_disk(self._system, disk, self._write_settings)
            cleanup.callback(self._switch.down, ())
            self._switch.up()
            for machine in self.machines:
                cleanup.callback(machine.stop)
            self._boot(disk, [self._switch.add_tap(number) for number in range(1, len(self.machines) + 1)])
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._cleanup.close()

    def _boot(self, disk: Path, ports: list[str]) -> None:
        """Boots all machines with KVM, or with emulation if that fails. Raises LabError."""

        def boot(*, uses_kvm: bool) -> None:
            for machine, port in zip(self.machines, ports, strict=True):
                machine.start(disk, self._system.make_root(), self._switch, port, uses_kvm=uses_kvm)
            for machine in self.machines:
                machine.wait_for_boot(_KVM_BOOT_S if uses_kvm else _BOOT_S)

        if _can_try_kvm():
            try:
                return boot(uses_kvm=True)
            except LabError as error:
                print(f"KVM has failed, so the processor is emulated: {error}")
        return boot(uses_kvm=False)

    def _write_settings(self, root: Path) -> None:
        self._prepare(root)
        names = "".join(f"{machine.address} {machine.name}\n" for machine in self.machines)
        (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{names}")
        (root / "etc/resolv.conf").write_text(f"nameserver {self.place.gateway}\n")
        (root / "etc/machine-id").write_text("")
