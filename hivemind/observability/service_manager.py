"""Tells systemd how far the daemon is (sd_notify(3)), and asks it about the machine. Does nothing without systemd.

A daemon that waits for other machines counts as started: `systemctl start` on one machine must not wait for another.
"""

from __future__ import annotations

import os
import socket
import subprocess

import structlog
import trio

log = structlog.get_logger()

LEAVING = "leaving the cluster"
_ASK_TIMEOUT_S = 5.0


def is_service() -> bool:
    """Whether a service manager has started this daemon, and so nobody reads its output."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def started(status: str) -> None:
    """The daemon runs. `systemctl status` shows `status`."""
    _notify(f"READY=1\nSTATUS={_one_line(status)}")


def leaving() -> None:
    """The node leaves its cluster, and the daemon ends afterwards. `hivemind.machine.service` waits for that."""
    _notify(f"STATUS={LEAVING}")


def stopping() -> None:
    _notify("STOPPING=1\nSTATUS=stopping")


def delay_stop(status: str, seconds: float) -> None:
    """The daemon stops, and may take `seconds` from now, whatever the unit's `TimeoutStopSec` is."""
    _notify(f"STOPPING=1\nSTATUS={_one_line(status)}\nEXTEND_TIMEOUT_USEC={round(seconds * 1e6)}")


async def is_machine_stopping() -> bool:
    """Ask systemd whether the machine reboots or powers off. False without systemd, and if it does not answer."""
    return await _ask("is-system-running") == "stopping"


async def is_stopping_for_good() -> bool:
    """Ask systemd whether no further daemon follows: after `systemctl stop` or at a shutdown, but not in a restart."""
    # The columns are the job's number, its unit, its type and its state.
    job = (await _ask("list-jobs", "--no-legend", "--full", "hivemind.service")).split()
    return job[2:3] == ["stop"] or await is_machine_stopping()


async def is_main_process() -> bool:
    """Ask systemd whether this process is its service `hivemind`. Any child of a service inherits NOTIFY_SOCKET."""
    return await _ask("show", "--property", "MainPID", "--value", "hivemind.service") == str(os.getpid())


async def _ask(*arguments: str) -> str:
    """Return the output of systemctl; "" without systemd, and if it does not answer."""
    if not is_service():
        return ""
    try:
        with trio.fail_after(_ASK_TIMEOUT_S):
            # The exit status of `is-system-running` is 0 only in the state `running`.
            done = await trio.run_process(
                ["systemctl", *arguments], capture_stdout=True, stderr=subprocess.DEVNULL, check=False
            )
    except (OSError, trio.TooSlowError) as error:
        log.warning("service_manager_not_asked", reason=str(error) or "no answer")
        return ""
    return done.stdout.decode(errors="replace").strip()


def _notify(message: str) -> None:
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK) as notifier:
        try:
            notifier.sendto(message.encode(), "\0" + address[1:] if address.startswith("@") else address)
        except OSError as error:
            log.warning("service_manager_not_reached", socket=address, reason=str(error))


def _one_line(text: str) -> str:
    return " ".join(text.split())
