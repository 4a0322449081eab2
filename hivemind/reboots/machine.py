"""This node's machine: its boot, and the command that reboots it."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import structlog
import trio
from msgspec import Struct

from consensus.queries.reboots import find_running_reboot
from consensus.replica.state_machine import StateMachine
from hivemind.observability import service_manager
from runtime.container_access import GatewayError
from runtime.peers.nodes import NOTHING, Nodes, Service

log = structlog.get_logger()

_LONGEST_OUTPUT = 300


class MachineStatus(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a node says of its machine.

    Attributes:
        boot: differs after each reboot, and not after a restart of the daemon.
        daemon: the run of the daemon, as in `Node.boot_id`.
        problem: why the daemon cannot reboot the machine.
        ordered_by: the id of the last run whose order this daemon has accepted.
        failure: why the command of that order has failed.
    """

    boot: str
    daemon: str
    problem: str = ""
    ordered_by: str = ""
    failure: str = ""


MACHINE_STATUS = Service("machine.status", NOTHING, MachineStatus, 7.0)
REBOOT = Service("machine.reboot", str, NOTHING)
"""Takes the id of a run, and returns before the machine goes down."""


def read_boot() -> str:
    """Return what identifies the present boot. Raises OSError.

    System containers may keep the kernel's id across their reboots, so the start time of process 1 is part of it.
    """
    kernel = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    try:
        fields = Path("/proc/1/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, PermissionError):
        return kernel  # /proc is mounted with hidepid.
    return f"{kernel}/{fields[19]}"


async def run_command(command: Sequence[str]) -> str:
    """Run the command that reboots the machine. Return why it has failed; "" if it has not."""
    try:
        done = await trio.run_process(command, capture_stdout=True, stderr=subprocess.STDOUT, check=False)
    except OSError as error:
        return f"`{shlex.join(command)}` could not be started: {error.strerror}"
    # The shutdown may kill the very command that began it.
    if done.returncode <= 0:
        return ""
    output = " ".join(done.stdout.decode(errors="replace").split())[-_LONGEST_OUTPUT:]
    return f"`{shlex.join(command)}` exited with code {done.returncode}{output and ': '}{output}"


class Machine:
    """Serves MACHINE_STATUS and REBOOT.

    Args:
        daemon: the run of this daemon.
        command: the setting `reboot_command`. Without it, only a daemon that is systemd's service reboots its machine:
            one that was started in a terminal or a container does not own the machine.
    """

    def __init__(
        self, fsm: StateMachine, nodes: Nodes, *, daemon: str, command: Sequence[str], safe_mode: bool
    ) -> None:
        self._fsm = fsm
        self._node_id = nodes.node_id
        self._daemon = daemon
        self._command = tuple(command) or ("systemctl", "reboot")
        self._may_reboot = bool(command)
        self._safe_mode = safe_mode
        self._ordered_by = ""
        self._failure = ""
        self._order = trio.Event()
        nodes.serve(MACHINE_STATUS, self._describe)
        nodes.serve(REBOOT, self._accept)

    async def run(self) -> None:
        """Carry out the orders. The command must outlive the call that brought its order."""
        while True:
            await self._order.wait()
            self._order = trio.Event()
            log.warning("rebooting", command=shlex.join(self._command))
            self._failure = await run_command(self._command)
            if self._failure:
                log.error("reboot_failed", reason=self._failure)

    async def _describe(self, _: None) -> MachineStatus:
        try:
            boot, problem = read_boot(), await self._explain_unable()
        except OSError as error:
            boot, problem = "", f"it could not distinguish a reboot from a daemon restart ({error})"
        return MachineStatus(
            boot=boot, daemon=self._daemon, problem=problem, ordered_by=self._ordered_by, failure=self._failure
        )

    async def _explain_unable(self) -> str:
        if self._safe_mode:
            return "it runs in safe mode"
        self._may_reboot = self._may_reboot or (os.geteuid() == 0 and await service_manager.is_main_process())
        if not self._may_reboot:
            return "its daemon is not the systemd service, and has no setting reboot_command"
        return "" if shutil.which(self._command[0]) else f"it has no program {self._command[0]}"

    async def _accept(self, run_id: str) -> None:
        status = await self._describe(None)
        run = find_running_reboot(self._fsm.state)
        if status.problem:
            raise GatewayError(status.problem)
        order = (run_id, self._node_id, "rebooting", status.boot)
        if run is None or run.cancelling or (run.id, run.step.node_id, run.step.stage, run.step.boot) != order:
            raise GatewayError("the reboot request is outdated")
        if self._ordered_by != run_id:
            self._ordered_by, self._failure = run_id, ""
            self._order.set()
