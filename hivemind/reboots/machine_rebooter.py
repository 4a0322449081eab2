"""The node-local part of rolling reboots: report this machine's boot ID, and reboot it on request."""

import os
import shlex
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import structlog
import trio
from msgspec import Struct

from consensus.queries.operations.reboots import find_running_reboot
from consensus.replica.state_machine import StateMachine
from hivemind.observability import systemd_notify
from runtime.container_access import GatewayError
from runtime.peers.rpc import NOTHING, NodeRpc, Service

log = structlog.get_logger()

_MAX_OUTPUT_CHARS = 300


class MachineStatus(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node's report about its machine.

    Attributes:
        boot: the boot ID, which changes on a reboot but not on a daemon restart.
        daemon: the ID of this daemon process, as in `Node.boot_id`.
        problem: why the daemon cannot reboot the machine, or "".
        ordered_by: the ID of the last rolling reboot whose request this daemon accepted.
        failure: why the reboot command for that request failed, or "".
    """

    boot: str
    daemon: str
    problem: str = ""
    ordered_by: str = ""
    failure: str = ""


MACHINE_STATUS = Service("machine.status", NOTHING, MachineStatus, 7.0)
REBOOT = Service("machine.reboot", str, NOTHING)
"""The peer service that reboots a machine.

It takes the rolling reboot's ID, and returns before the machine goes down.
"""


def read_boot_id() -> str:
    """Return an ID for the current boot. Raises OSError.

    It includes the start time of process 1, because a system container may keep the kernel's boot ID across its own
    reboots.
    """
    kernel = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    try:
        fields = Path("/proc/1/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, PermissionError:
        return kernel  # /proc is mounted with hidepid.
    return f"{kernel}/{fields[19]}"


async def run_reboot_command(command: Sequence[str]) -> str:
    """Run the reboot command. Return an error message, or "" on success."""
    try:
        done = await trio.run_process(command, capture_stdout=True, stderr=subprocess.STDOUT, check=False)
    except OSError as error:
        return f"`{shlex.join(command)}` could not be started: {error.strerror}"
    # Treat death by a signal as success, because the shutdown may kill the command that started it.
    if done.returncode <= 0:
        return ""
    output = " ".join(done.stdout.decode(errors="replace").split())[-_MAX_OUTPUT_CHARS:]
    return f"`{shlex.join(command)}` exited with code {done.returncode}{output and ': '}{output}"


class MachineRebooter:
    """Handles the `MACHINE_STATUS` and `REBOOT` peer services on this node.

    Args:
        daemon: the ID of this daemon process.
        command: the `reboot_command` setting. If it is empty, the daemon reboots the machine only when it runs as the
            systemd service, because a daemon in a terminal or a container does not own the machine.
    """

    def __init__(
        self, fsm: StateMachine, nodes: NodeRpc, *, daemon: str, command: Sequence[str], safe_mode: bool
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
        nodes.serve(MACHINE_STATUS, self._get_machine_status)
        nodes.serve(REBOOT, self._accept_reboot_request)

    async def run(self) -> None:
        """Execute accepted reboot requests.

        This is a separate task, because the command must outlive the peer call.
        """
        while True:
            await self._order.wait()
            self._order = trio.Event()
            log.warning("rebooting", command=shlex.join(self._command))
            self._failure = await run_reboot_command(self._command)
            if self._failure:
                log.error("reboot_failed", reason=self._failure)

    async def _get_machine_status(self, _: None) -> MachineStatus:
        try:
            boot, problem = read_boot_id(), await self._explain_cannot_reboot()
        except OSError as error:
            boot, problem = "", f"it could not distinguish a reboot from a daemon restart ({error})"
        return MachineStatus(
            boot=boot, daemon=self._daemon, problem=problem, ordered_by=self._ordered_by, failure=self._failure
        )

    async def _explain_cannot_reboot(self) -> str:
        if self._safe_mode:
            return "it runs in safe mode"
        self._may_reboot = self._may_reboot or (os.geteuid() == 0 and await systemd_notify.is_service_main_process())
        if not self._may_reboot:
            return "its daemon is not the systemd service, and has no setting reboot_command"
        return "" if shutil.which(self._command[0]) else f"it has no program {self._command[0]}"

    async def _accept_reboot_request(self, run_id: str) -> None:
        status = await self._get_machine_status(None)
        run = find_running_reboot(self._fsm.state)
        if status.problem:
            raise GatewayError(status.problem)
        order = (run_id, self._node_id, "rebooting", status.boot)
        if run is None or run.cancelling or (run.id, run.step.node_id, run.step.stage, run.step.boot) != order:
            raise GatewayError("the reboot request is outdated")
        if self._ordered_by != run_id:
            self._ordered_by, self._failure = run_id, ""
            self._order.set()
